//! Reads chosen messages of a queue from its log, on a thread for blocking work, so that no turn waits for the disk.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::time::Duration;

use warren_convert::CODEC;
use warren_message::Message;
use warren_replication::record;
use warren_replication::replica::StoredLog;
use warren_types::{Index, QueueId};

use super::Shards;
use crate::storage::integrity::{LogReader, ReadError};

/// The size of one read of the log, in bytes. A read returns at least one entry.
pub(super) const READ_BYTES: usize = 1 << 20;
/// How long to wait for a repair or the bucket. The node that forwarded the request waits a little longer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A message that was found, and when it was stored, in milliseconds since 1970.
pub(super) type Found = (Message, u64);

impl Shards {
    /// Runs `read` with a reader of the queue's log. `None` if the log cannot be read.
    pub(super) async fn read_log<T: Send + 'static>(
        &self,
        queue: QueueId,
        log: StoredLog,
        read: impl FnOnce(LogReader<'_>) -> Result<T, ReadError> + Send + 'static,
    ) -> Option<T> {
        let shards = self.clone();
        let reading = warren_tasks::spawn_blocking(move || {
            let reader = LogReader::new(&*shards.inner.store, &shards, queue, log);
            read(reader.with_repair_timeout(TIMEOUT).with_bucket_timeout(TIMEOUT))
        });
        reading.await.ok()?.ok()
    }
}

/// Passes each wanted item and its message to `visit`, until that breaks. `place` gives an item's offset, and an entry at
/// or before it; the offsets must ascend. The message is `None` if it has left the queue and the log meanwhile.
pub(super) fn look_up<T>(
    mut reader: LogReader<'_>,
    wanted: impl IntoIterator<Item = T>,
    place: impl Fn(&T) -> (u64, Index),
    mut visit: impl FnMut(T, Option<Found>) -> ControlFlow<()>,
) -> Result<(), ReadError> {
    // One read serves all messages that are close together.
    let mut window = VecDeque::<(u64, Found)>::new();
    let mut next = Index(0);
    for item in wanted {
        let (offset, entry) = place(&item);
        loop {
            while window.pop_front_if(|(at, _)| *at < offset).is_some() {}
            if !window.is_empty() {
                break;
            }
            let entries = reader.read(next.max(entry), READ_BYTES)?;
            let Some(last) = entries.last().and_then(|entry| record::position(entry).ok()) else { break };
            next = last.index.next();
            for mut entry in entries.into_iter().filter(|it| record::offsets(it).is_ok_and(|it| it.end > offset)) {
                record::add_envelopes(&mut entry, CODEC);
                let time = record::time(&entry).unwrap_or(0);
                let messages = record::messages(&entry);
                window.extend(messages.into_iter().flatten().map(|(at, message)| (at.0, (message, time))));
            }
        }
        if visit(item, window.pop_front_if(|(at, _)| *at == offset).map(|(_, found)| found)).is_break() {
            break;
        }
    }
    Ok(())
}
