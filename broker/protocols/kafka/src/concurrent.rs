//! Handles the topics or groups of one request concurrently, so that they share the round trips of their writes.

use futures_util::{Stream, StreamExt, stream};

/// How many items of a request are in progress at a time.
const MAX_CONCURRENT: usize = 64;

/// The results in the order of the items. The items also start in that order.
pub(crate) fn in_order<T, F: Future>(items: Vec<T>, handle: impl FnMut(T) -> F) -> impl Stream<Item = F::Output> {
    stream::iter(items).map(handle).buffered(MAX_CONCURRENT)
}
