//! The standby's part: each node updates the copies that it leads.

use std::collections::HashMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use warren_broker::storage::backup::{Record, decode, take};
use warren_catalog::{Capability, Queue, retention, streams};
use warren_message::{Message, RemoteQueue};
use warren_ranges::RangeSet;
use warren_shard::standby::{Contents, Query, Snapshot, Update};
use warren_types::{Offset, QueueId};

use crate::error::StandbyError;
use crate::remote::paths;
use crate::report::Comparison;
use crate::site::Pair;
use crate::source::{Copy, Digests, KnownStates, Original, PAGE, Request};
use crate::versions::Versions;
use crate::{POLL_INTERVAL, leftovers, snapshot};

/// How often a copy is asked whether it has committed an update.
const COMMIT_POLL: Duration = Duration::from_millis(2);
/// The most offsets for which one update has placeholders. The leader needs four bytes of memory for each.
const MAX_PLACEHOLDERS: u64 = 4 << 20;

/// Compares and updates all copies once. Returns the pause before the next round. `first` is the id of
/// the queue that is served first; it moves on, so that a busy queue cannot starve the others.
pub(crate) async fn round(pair: Pair<'_>, first: &mut u64, versions: &mut Versions) -> Result<Duration, StandbyError> {
    let Pair { service, site, .. } = pair;
    let begun = Instant::now();
    let me = service.cluster.process();
    let (left, mut copies): (Vec<QueueId>, Vec<QueueId>) = {
        let catalog = service.cluster.catalog();
        let led = catalog.queues().filter(|(_, queue)| queue.assignment.leader == Some(me));
        led.map(|(id, _)| id).partition(|id| id.base().0 < site.first_copy)
    };
    leftovers::clear(pair, left).await?;
    copies.sort_unstable();
    versions.retain(&copies);
    let start = copies.partition_point(|id| id.0 < *first);
    copies.rotate_left(start);
    let behind = copies.iter().map(|queue| (*queue, None)).collect();
    let mut round = Round { pair, versions, behind, comparison: Comparison::default(), served: None, has_more: false };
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
    versions: &'a mut Versions,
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
            let has_state = |id: QueueId| {
                catalog.supports(Capability::StreamState) && catalog.queue(id).is_some_and(Queue::is_stream)
            };
            let query = |&queue| Query { queue, from: 0, wants_stream_state: has_state(queue), saved_version: None };
            queues.iter().map(query).collect()
        };
        let found = std::iter::zip(queues, snapshot::take(&*service.replicas, asked).await);
        let (own, copies): (Vec<(QueueId, Snapshot)>, Vec<Copy>) = {
            let catalog = service.cluster.catalog();
            let described = found.filter_map(|(id, snapshot)| {
                let queue = catalog.queue(*id)?;
                let snapshot = snapshot?;
                let contents = &snapshot.contents;
                let vhost = Copy::address(&queue.vhost, id.partition());
                let name = queue.name.clone();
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
        let now = Instant::now();
        let has_saved_state = service.cluster.catalog().supports(Capability::SavedState);
        let known = own.iter().map(|(queue, own)| self.versions.known(*queue, own.contents.version.epoch, now));
        let known: KnownStates = known.enumerate().filter(|_| has_saved_state).collect();
        let originals: Vec<Option<Original>> = remote.ask(paths::CHANGES, &(&request, digests, known)).await?;
        let mut updated = Vec::new();
        let mut replaced = Vec::new();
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
        for live in original.live.iter().cloned() {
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
        let source = RemoteQueue::new(self.pair.other.site.number, copy.place().0, &copy.name, original.queue.0);
        let mut update = Update { source, messages: Vec::new(), settled, state: None, saved: None };
        parse(original.messages, &mut update).ok_or_else(|| StandbyError::Corrupt(copy.name.clone()))?;
        let keeps_latest = {
            let catalog = self.pair.service.cluster.catalog();
            // MQTT's sessions expire by the times of their records, and must not do so before their clients can reconnect.
            match catalog
                .queue(queue)
                .filter(|known| catalog.supports(Capability::MessageHistory) && !known.is_mqtt_state_stream())
            {
                Some(known) if known.is_stream() => add_placeholders(&mut update, own.next, original.live),
                Some(_) => {}
                None => update.messages.iter_mut().for_each(|(_, time, _)| *time = None),
            }
            catalog.queue(queue).is_some_and(keeps_latest)
        };
        let has_more = missing > update.messages.iter().map(|(.., message)| message.span()).sum::<u64>();
        self.has_more |= has_more;
        if has_more && keeps_latest {
            // A takeover must find an old value rather than none.
            update.settled = RangeSet::new();
        }
        let Update { messages, settled, state, saved, .. } = &update;
        if own.is_changing || messages.is_empty() && settled.is_empty() && state.is_none() && saved.is_none() {
            return Ok(false);
        }
        if !messages.is_empty() {
            self.served.get_or_insert(queue);
        }
        if let Some(saved) = saved {
            self.versions.received(queue, own.version.epoch, saved, Instant::now());
        }
        self.pair.service.replicas.follow(queue, update);
        Ok(true)
    }
}

/// Whether the stream's oldest records are settled only because later ones supersede them.
fn keeps_latest(queue: &Queue) -> bool {
    queue.is_mqtt_state_stream() || streams::is_compacted(&queue.arguments) && !retention::deletes(&queue.arguments)
}

/// Adds records to an update; `None` unless they are messages by ascending offset, followed by at most one state of each kind.
fn parse(records: Bytes, update: &mut Update) -> Option<()> {
    let mut records = BytesMut::from(records);
    let Update { messages, state, saved, .. } = update;
    let mut possible = 0..u64::MAX / 2;
    while let Some(record) = take(&mut records).ok()? {
        match decode(record).ok()? {
            Record::Message(found) if state.is_none() && saved.is_none() && possible.contains(&found.offset.0) => {
                possible.start = found.offsets().end;
                messages.push((found.offset, Some(found.time), found.message));
            }
            Record::State(found) if state.is_none() => *state = Some(found),
            Record::SavedState(found) if saved.is_none() => *saved = Some(found),
            _ => return None,
        }
    }
    records.is_empty().then_some(())
}

/// Adds placeholders for the `live` offsets from `next` on that have no message, because key compaction has removed it
/// or an import has left it out.
/// If there are too many, the update ends early.
fn add_placeholders(update: &mut Update, next: u64, live: Vec<Range<u64>>) {
    let mut unseen = RangeSet::from_iter(live);
    let mut room = MAX_PLACEHOLDERS;
    unseen.remove(0..next);
    // Only a state proves that no message follows the last. The leader gives those placeholders that message's time.
    let end = update.state.as_ref().map(|state| (state.next, Some(0), None));
    let messages = std::mem::take(&mut update.messages).into_iter();
    for (offset, time, message) in messages.map(|(offset, time, message)| (offset, time, Some(message))).chain(end) {
        let mut compacted = Vec::new();
        unseen.take(0..offset.0, |range| compacted.push(range));
        unseen.remove(offset.0..offset.0 + message.as_ref().map_or(0, Message::span));
        for (first, placeholder) in compacted.into_iter().flat_map(Message::placeholders) {
            let Some(rest) = room.checked_sub(placeholder.span()) else {
                update.state = None;
                update.saved = None;
                return;
            };
            room = rest;
            update.messages.push((Offset(first), time, placeholder));
        }
        update.messages.extend(message.map(|message| (offset, time, message)));
    }
}

#[cfg(test)]
mod tests {
    use warren_replication::saved_state::SavedState;

    use super::*;

    /// The first offset and the size of each placeholder, and whether the update keeps its state.
    fn placeholders(offsets: &[u64], next: u64, live: &[(u64, u64)]) -> (Vec<(u64, u64)>, bool) {
        let messages = offsets.iter().map(|offset| (Offset(*offset), Some(1), Message::default())).collect();
        let source = RemoteQueue::new(1, "/", "q", 1);
        let saved = Some(SavedState::default());
        let mut update = Update { source, messages, settled: RangeSet::new(), state: None, saved };
        add_placeholders(&mut update, next, live.iter().map(|(start, end)| *start..*end).collect());
        let found = update.messages.iter().filter(|(.., message)| message.is_placeholder());
        (found.map(|(offset, _, message)| (offset.0, message.span())).collect(), update.saved.is_some())
    }

    #[test]
    fn only_live_offsets_that_the_copy_lacks_get_placeholders() {
        assert_eq!(placeholders(&[5, 6, 22], 2, &[(0, 9), (20, 30)]), (vec![(2, 3), (7, 2), (20, 2)], true));
    }

    #[test]
    fn a_long_compacted_range_takes_several_updates() {
        let (found, has_state) = placeholders(&[1 << 40], 0, &[(0, (1 << 40) + 1)]);
        assert_eq!((found.iter().map(|(_, span)| span).sum::<u64>(), has_state), (MAX_PLACEHOLDERS, false));
    }
}
