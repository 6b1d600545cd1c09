//! Maps the keys of the authentication backends.

use super::translation::Translation;

pub(super) fn translate(_: &mut Translation<'_>) {}
