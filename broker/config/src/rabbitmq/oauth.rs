//! Maps the keys of the OAuth 2 backend.

use super::translation::Translation;

pub(super) fn translate(_: &mut Translation<'_>) {}
