//! Maps the keys of the TLS options.

use super::translation::Translation;

pub(super) fn translate(_: &mut Translation<'_>) {}
