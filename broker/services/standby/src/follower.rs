//! The standby's part: each node updates the copies that it leads.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use warren_broker::backup::{Record, decode, take};
use warren_catalog::Queue;
use warren_message::{Message, RemoteQueue};
use warren_replication::stream_state::StreamState;
use warren_replication::types::{Offset, QueueId};
use warren_shard::standby::{Contents, Update};

use crate::error::StandbyError;
use crate::remote::paths;
use crate::report::Comparison;
use crate::site::Pair;
use crate::snapshot::{self, Snapshot};
use crate::source::{Copy, Digests, Original, PAGE, Request};
use crate::{POLL_INTERVAL, leftovers};

/// How often a copy is asked whether it has committed an update.
const COMMIT_POLL: Duration = Duration::from_millis(2);

/// Compares and updates all copies once. Returns the pause before the next round. `first` is the id of
/// the queue that is served first; it moves on, so that a busy queue cannot starve the others.
pub(crate) async fn round(pair: Pair<'_>, first: &mut u64) -> Result<Duration, StandbyError> {
    let Pair { service, site, .. } = pair;
    let (begun, me) = (Instant::now(), service.cluster.process());
    let (left, mut copies): (Vec<QueueId>, Vec<QueueId>) = {
        let catalog = service.cluster.catalog();
        let led = catalog.queues().filter(|(_, queue)| queue.assignment.leader == Some(me));
        led.map(|(id, _)| id).partition(|id| id.base().0 < site.first_copy)
    };
    leftovers::clear(pair, left).await?;
    let start = copies.partition_point(|id| id.0 < *first);
    copies.rotate_left(start);
    let behind = copies.iter().map(|queue| (*queue, None)).collect();
    let mut round = Round { pair, behind, comparison: Comparison::default(), served: None, has_more: false };
    for page in copies.chunks(PAGE) {
        round.page(page).await?;
    }
    let Round { mut comparison, behind, served, has_more, .. } = round;
    service.progress.stall.lock().compared(Instant::now(), behind);
    comparison.lag.unknown = copies.len() as u64 - comparison.compared;
    service.progress.compared(begun, comparison);
    *first = served.map_or(*first, |queue| queue.0 + 1);
    Ok(if has_more && served.is_some() { Duration::ZERO } else { POLL_INTERVAL })
}

struct Round<'a> {
    pair: Pair<'a>,
    comparison: Comparison,
    /// The queues that lack messages or were not compared; see [`crate::stall::Behind`].
    behind: HashMap<QueueId, Option<u64>>,
    /// The first queue that got messages.
    served: Option<QueueId>,
    /// Whether some queue lacks more than it got.
    has_more: bool,
}

impl Round<'_> {
    async fn page(&mut self, queues: &[QueueId]) -> Result<(), StandbyError> {
        let Pair { service, other, remote, .. } = self.pair;
        let asked: Vec<_> = {
            let catalog = service.cluster.catalog();
            let has_state = |id: QueueId| catalog.reads_format_3() && catalog.queue(id).is_some_and(Queue::is_stream);
            queues.iter().map(|id| (*id, 0, has_state(*id))).collect()
        };
        let found = std::iter::zip(queues, snapshot::take(&*service.replicas, &asked).await);
        let (own, copies): (Vec<(QueueId, Snapshot)>, Vec<Copy>) = {
            let catalog = service.cluster.catalog();
            let described = found.filter_map(|(id, snapshot)| {
                let (queue, snapshot) = (catalog.queue(*id)?, snapshot?);
                let contents = &snapshot.contents;
                let (vhost, name) = (Copy::address(&queue.vhost, id.partition()), queue.name.clone());
                let copy = Copy { vhost, name, next: contents.next, has_room: !contents.is_changing };
                Some(((*id, snapshot), copy))
            });
            described.unzip()
        };
        let mut request = Request { cluster: other.site.number, copies };
        if service.cluster.blocked().borrow().is_some() {
            // Short of memory or disk space. Acknowledgements continue, because they free both.
            request.copies.iter_mut().for_each(|copy| copy.has_room = false);
        }
        let states = own.iter().enumerate().filter_map(|(nth, (_, own))| Some((nth, own.state.as_ref()?)));
        let digests: Digests = states.map(|(nth, state)| (nth, snapshot::digest(state))).collect();
        let originals: Vec<Option<Original>> = remote.ask(paths::CHANGES, &(&request, digests)).await?;
        let (mut updated, mut replaced) = (Vec::new(), Vec::new());
        for (((queue, Snapshot { contents, .. }), copy), original) in
            own.into_iter().zip(&request.copies).zip(originals)
        {
            let Some(original) = original else { continue };
            match contents.source {
                // It was deleted there and declared again.
                Some(source) if source.queue < original.queue.0 => replaced.push(queue),
                Some(source) if source.queue > original.queue.0 => {}
                _ => updated.extend(self.update(queue, contents, copy, original)?.then_some((queue, 0))),
            }
        }
        leftovers::delete(self.pair, replaced).await?;
        let until = Instant::now() + POLL_INTERVAL;
        while service.replicas.contents(&updated).await.iter().flatten().any(|copy| copy.is_changing)
            && Instant::now() < until
        {
            tokio::time::sleep(COMMIT_POLL).await;
        }
        Ok(())
    }

    /// Records a copy's lag and submits its update. Returns whether there was an update.
    fn update(&mut self, queue: QueueId, own: Contents, copy: &Copy, original: Original) -> Result<bool, StandbyError> {
        let mut settled = own.live;
        // A leader that has just been replaced may know less than the copy has.
        settled.remove(original.next..u64::MAX);
        let mut missing = 0u64;
        for live in original.live {
            missing = missing.saturating_add(live.end.saturating_sub(live.start.max(own.next)));
            settled.remove(live);
        }
        match missing {
            0 => self.behind.remove(&queue),
            _ => self.behind.insert(queue, Some(own.next)),
        };
        let Comparison { lag, compared, level } = &mut self.comparison;
        *compared += 1;
        lag.messages = lag.messages.saturating_add(missing);
        lag.acknowledgements += settled.len();
        if missing == 0 && settled.is_empty() && !original.is_changing {
            level.push(queue);
        }
        let damaged = || StandbyError::Corrupt(copy.name.clone());
        let (messages, state) = parse(original.messages).ok_or_else(damaged)?;
        self.has_more |= missing > messages.iter().map(|(_, message)| message.span()).sum::<u64>();
        if own.is_changing || messages.is_empty() && settled.is_empty() && state.is_none() {
            return Ok(false);
        }
        if !messages.is_empty() {
            self.served.get_or_insert(queue);
        }
        let source = RemoteQueue::new(self.pair.other.site.number, copy.place().0, &copy.name, original.queue.0);
        self.pair.service.replicas.follow(queue, Update { source, messages, settled, state });
        Ok(true)
    }
}

/// Messages with their offsets, and a stream's state.
type Changes = (Vec<(Offset, Message)>, Option<StreamState>);

/// Reads records; `None` unless they are messages by ascending offset, and at most one state.
fn parse(records: Bytes) -> Option<Changes> {
    let (mut records, mut messages, mut state) = (BytesMut::from(records), Vec::new(), None);
    let mut possible = 0..u64::MAX / 2;
    while let Some(record) = take(&mut records).ok()? {
        match decode(record).ok()? {
            Record::Message(saved) if state.is_none() && possible.contains(&saved.offset.0) => {
                possible.start = saved.offsets().end;
                messages.push((saved.offset, saved.message));
            }
            Record::State(found) if state.is_none() => state = Some(found),
            _ => return None,
        }
    }
    records.is_empty().then_some((messages, state))
}
