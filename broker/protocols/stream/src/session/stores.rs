//! Stores offsets. Many consumers store theirs on a timer, and each write stays in the stream's log as long as the messages
//! before it. A repeated offset is therefore written only if the stream no longer has it.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use warren_client_layer::streams::{Author, QueueId, Stream, StreamError};
use warren_types::Offset;

use super::BoxFuture;

/// The number of names whose last offset a connection remembers.
const MAX_NAMES: usize = 1024;

/// The last offset that a connection has stored, by stream and name. A repetition in progress has a weak reference to it.
#[derive(Default)]
pub(super) struct LastStores(HashMap<(QueueId, Bytes), Arc<Offset>>);

impl LastStores {
    /// Whether a repeated offset of this name may still have to be written.
    pub(super) fn is_repeating(&self, name: &str) -> bool {
        self.0.iter().any(|((_, stored), last)| Arc::weak_count(last) > 0 && stored == name.as_bytes())
    }

    /// Stores an offset. It is never written after one that a later call has stored under the same name.
    pub(super) fn store(
        &mut self,
        stream: &Stream,
        (name, author): (Bytes, Author),
        offset: Offset,
    ) -> BoxFuture<Result<(), StreamError>> {
        let key = (stream.id(), name.clone());
        let Some(last) = self.0.get(&key).filter(|last| ***last == offset) else {
            if self.0.len() < MAX_NAMES || self.0.contains_key(&key) {
                self.0.insert(key, Arc::new(offset));
            }
            return Box::pin(stream.store_position((name, author), offset));
        };
        if Arc::weak_count(last) > 0 {
            return Box::pin(std::future::ready(Ok(())));
        }
        let last = Arc::downgrade(last);
        let stream = stream.clone();
        Box::pin(async move {
            let is_stored = stream.position(name.clone()).await?.is_some_and(|stored| stored.offset == offset);
            let is_superseded = last.strong_count() == 0;
            if is_stored || is_superseded { Ok(()) } else { stream.store_position((name, author), offset).await }
        })
    }
}
