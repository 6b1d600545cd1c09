//! Checks what must be true whatever happens (§2). The oracle sees what no node sees: all logs
//! and all clients at once.

mod accounting;
mod groups;
mod history;
mod leases;
mod partings;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use warren_catalog::Takeover;
use warren_history::{Rng, violation};
use warren_message::Message;
use warren_queue::{Kind as QueueKind, Reason, Rules};
use warren_replication::message::SettleReason;
use warren_replication::queue_state::QueueState;
use warren_replication::replica::Replica;
use warren_replication::reserved::Reservation;
use warren_shard::step::Transfer;
use warren_types::{Epoch, NodeId, Process, QueueId, Session};

use history::{Around, History, Known};
use leases::Leases;
use partings::Parting;

use crate::rules;
use crate::sites::Sites;
use crate::violation::{Kind, Violation};

/// Who a message was given to: a channel of a process, in one use of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Holder {
    pub(crate) process: Process,
    pub(crate) client: usize,
    pub(crate) since: u64,
    /// The site, if the channel is that of a site's link.
    pub(crate) site: Option<&'static str>,
}

#[derive(Debug)]
struct Published {
    queue: QueueId,
    session: Session,
    sequence: u64,
    confirmed: bool,
    delivered: bool,
}

#[derive(Debug)]
struct QueueFacts {
    rules: Arc<Rules>,
    /// What was committed. The last history is the valid one. Earlier ones ended where messages
    /// went missing, except for former leaders that do not know of it.
    histories: Vec<History>,
    partings: Vec<Parting>,
    /// Offsets that belonged to another message before (§6.3). Acknowledging that message settles
    /// the present one.
    ambiguous: HashSet<u64>,
    looked_at: BTreeMap<(Process, Epoch), u64>,
    leases: Leases,
    delivered: HashSet<u64>,
    held: HashMap<u64, Holder>,
    purged: bool,
    /// Messages that were handed over to be moved on, and the epoch in which that first happened.
    moved: HashMap<u64, Epoch>,
    /// What other sites have of this queue.
    sites: Sites,
}

#[derive(Debug, Default)]
pub(crate) struct Oracle {
    /// By message number, without those that a queue refused as duplicates.
    published: Vec<Option<Published>>,
    queues: BTreeMap<QueueId, QueueFacts>,
    /// Clients of these processes may see duplicates of what they held before, because their node
    /// was cut off for longer than others must wait (§2.7).
    excused: HashMap<Process, u64>,
    /// The first violation of a promise.
    pub(crate) violation: Option<Violation>,
    pub(crate) deliveries: u64,
    pub(crate) confirms: u64,
    pub(crate) redeliveries: u64,
    pub(crate) moves: u64,
    pub(crate) expired: u64,
    pub(crate) dropped: u64,
    /// Messages that arrived at other sites.
    pub(crate) shared: u64,
    /// Entries that were stored again without settled messages.
    pub(crate) compacted: u64,
    /// Takeovers by leaders that may have lacked something.
    pub(crate) takeovers: u64,
    /// Reports of members that had everything before such a takeover.
    pub(crate) witnessed: u64,
    pub(crate) missing: u64,
    /// Messages that were taken back from sites that may have them.
    pub(crate) taken_back: u64,
    /// Redeliveries that were in transit during both an earlier holder's settle and a failover (§2.4).
    pub(crate) overtaken: u64,
}

fn id(message: &Message) -> u64 {
    message.body.get(..8).and_then(|head| head.try_into().ok()).map_or(u64::MAX, u64::from_le_bytes)
}

fn published(all: &mut [Option<Published>], id: u64) -> Option<&mut Published> {
    all.get_mut(id as usize)?.as_mut()
}

impl Holder {
    /// The wall-clock time at which it got the message.
    fn wall(&self) -> u64 {
        1_700_000_000_000 + self.since / 1_000
    }
}

impl Default for QueueFacts {
    fn default() -> Self {
        Self {
            rules: Arc::default(),
            histories: vec![History::default()],
            partings: Vec::new(),
            ambiguous: HashSet::new(),
            looked_at: BTreeMap::new(),
            leases: Leases::default(),
            delivered: HashSet::new(),
            held: HashMap::new(),
            purged: false,
            moved: HashMap::new(),
            sites: Sites::default(),
        }
    }
}

impl QueueFacts {
    /// The history that leaders of this epoch continue.
    fn history(&mut self, epoch: Epoch) -> &mut History {
        // The first history begins with epoch 0.
        let nth = self.histories.iter().rposition(|history| history.since <= epoch).unwrap_or(0);
        &mut self.histories[nth]
    }

    /// The valid history.
    fn now(&self) -> &History {
        &self.histories[self.histories.len() - 1]
    }

    /// Whether this message was ever committed under this offset, even if it is missing by now.
    fn is(&self, offset: u64, id: u64) -> bool {
        self.histories.iter().any(|history| history.messages.get(&offset).is_some_and(|known| known.id == id))
    }

    /// The message that was committed under this offset, even if it is missing by now.
    fn known(&self, offset: u64) -> Option<&Known> {
        self.histories.iter().rev().find_map(|history| history.messages.get(&offset))
    }

    /// Whether the message's settle is committed, and a later leader than that of `sent` has written it. A leader may
    /// write another holder's settle while its own delivery is on its way, and its successor may commit that entry.
    fn is_settled_after(&self, offset: u64, sent: Epoch) -> bool {
        let Some(settled) = self.now().settled.get(&offset) else { return false };
        // One takeover has lost the settle (§6.3), and the next has brought it back. The leader in between never had it.
        let mut takeovers = self.partings.iter().zip(&self.histories[1..]);
        let was_missing = takeovers.rfind(|(_, history)| history.since <= sent).is_some_and(|(parting, history)| {
            settled.position.epoch < history.since && !parting.has_kept(settled.position)
        });
        settled.position.epoch > sent && !was_missing
    }

    /// Whether the leader of this epoch has written the committed acknowledgement or rejection of the message.
    fn is_answered_in(&self, offset: u64, epoch: Epoch) -> bool {
        let is_answer = |reason| matches!(reason, SettleReason::Acked | SettleReason::Rejected);
        self.now().settled.get(&offset).is_some_and(|it| it.position.epoch == epoch && is_answer(it.reason))
    }

    fn was_committed(&self, message: u64) -> bool {
        self.histories.iter().any(|history| history.offsets.contains_key(&message))
    }

    /// A leader has committed these entries, of which some may be known. Returns what left the
    /// queue by them.
    fn committed<'a>(
        &mut self,
        epoch: Epoch,
        queue_state: &QueueState,
        entries: impl Iterator<Item = (u64, &'a Bytes)>,
    ) -> Result<Vec<SettleReason>, Violation> {
        let nth = self.histories.iter().rposition(|history| history.since <= epoch).unwrap_or(0);
        let around = Around { rules: &self.rules, moved: &self.moved };
        let mut left = Vec::new();
        for (index, bytes) in entries {
            let done = self.histories[nth].committed(index, epoch, bytes, &around)?;
            done.reclaimed.iter().for_each(|offset| self.sites.reclaimed(*offset));
            for offset in done.settled {
                self.held.remove(&offset);
                left.extend(self.histories[nth].settled.get(&offset).map(|settled| settled.reason));
            }
            if self.histories.len() > 1 {
                self.ambiguous.extend(partings::given_out_again(&self.histories, &self.partings, nth, index)?);
            }
        }
        self.histories[nth].agrees_with(queue_state)?;
        Ok(left)
    }
}

impl Oracle {
    pub(crate) fn fail(&mut self, what: impl FnOnce() -> Violation) {
        if self.violation.is_none() {
            self.violation = Some(what());
        }
    }

    /// A client has received a reply that it cannot expect.
    pub(crate) fn wrong_reply(&mut self, what: impl FnOnce() -> String) {
        self.fail(|| violation!(WrongReply, "{}", what()));
    }

    fn check(&mut self, good: bool, what: impl FnOnce() -> Violation) {
        if !good {
            self.fail(what);
        }
    }

    fn queue(&mut self, queue: QueueId) -> &mut QueueFacts {
        self.queues.entry(queue).or_default()
    }

    /// A message reached a reader. If `begins` is known, the reader had got everything that was
    /// kept from there on.
    pub(crate) fn read(&mut self, queue: QueueId, begins: Option<u64>, offset: u64, message: &Message) {
        self.deliveries += 1;
        let id = id(message);
        let facts = self.queues.entry(queue).or_default();
        let mut wrong = None;
        if !facts.is(offset, id) {
            wrong =
                Some(violation!(UncommittedDelivery, "message {id} was read as {offset} and nobody committed that"));
        }
        if let Some(begins) = begins {
            if offset < begins {
                wrong = Some(violation!(StreamGap, "{offset} was read, and {begins} was to come next"));
            }
            // If several histories have the message, the reader may have read any of them.
            let left_out = |history: &History| history.live_from(begins).filter(|missing| *missing < offset);
            let mut read = facts.histories.iter().filter(|history| history.messages.contains_key(&offset));
            if read.all(|history| left_out(history).is_some()) {
                let missing = facts.now().live_from(begins);
                wrong = Some(violation!(StreamGap, "{offset} was read, and {missing:?} is kept and was left out"));
            }
        }
        match published(&mut self.published, id) {
            Some(published) if published.queue == queue => published.delivered = true,
            _ => wrong = Some(violation!(UncommittedDelivery, "message {id} was never published here")),
        }
        if let Some(what) = wrong {
            self.fail(|| what.at(format!("{queue:?}")));
        }
    }

    /// A new message is published to a queue.
    pub(crate) fn publish(
        &mut self,
        queue: QueueId,
        session: Session,
        sequence: u64,
        padding: usize,
        rng: &mut Rng,
    ) -> Message {
        let id = self.published.len() as u64;
        self.published.push(Some(Published { queue, session, sequence, confirmed: false, delivered: false }));
        let mut body = id.to_le_bytes().to_vec();
        body.resize(8 + padding, 0);
        let properties = rules::properties(&self.queue(queue).rules, rng);
        Message { routing_key: Bytes::from_static(b"key"), properties, body: Bytes::from(body), ..Message::default() }
    }

    /// A queue is declared.
    pub(crate) fn declare(&mut self, queue: QueueId, rules: &Arc<Rules>) {
        self.queue(queue).rules = Arc::clone(rules);
    }

    pub(crate) fn rules(&mut self, queue: QueueId) -> &Rules {
        &self.queue(queue).rules
    }

    /// A message is handed over to be moved on.
    pub(crate) fn moved(&mut self, queue: QueueId, epoch: Epoch, transfer: &Transfer, wall: u64) {
        self.moves += 1;
        let offset = transfer.offset.0;
        let id = id(&transfer.message);
        let facts = self.queue(queue);
        facts.moved.entry(offset).or_insert(epoch);
        let message = facts.known(offset).copied();
        let same = facts.is(offset, id);
        let known = match transfer.reason {
            Reason::Due => facts.rules.kind == QueueKind::Delayed,
            _ => facts.rules.dead_letter.is_some(),
        };
        self.check(known, || violation!(RuleBroken, "{queue:?}: {offset} moves on for {:?}", transfer.reason));
        self.check(same, || violation!(RuleBroken, "{queue:?}: {offset} moves on as message {id}, and is {message:?}"));
        if matches!(transfer.reason, Reason::Due | Reason::Expired) {
            // Wall clocks differ by up to 200 ms.
            let due = message.and_then(|known| known.due());
            self.check(due.is_some_and(|due| due <= wall + 200), || {
                violation!(RuleBroken, "{queue:?}: {offset} moves on before {due:?}")
            });
        }
    }

    pub(crate) fn excuse(&mut self, process: Process, now: u64) {
        self.excused.insert(process, now);
    }

    /// A client was told that its publish is safe (promise 1).
    pub(crate) fn confirmed(&mut self, message: &Message) {
        let id = id(message);
        self.confirms += 1;
        let Some(published) = published(&mut self.published, id) else { return };
        published.confirmed = true;
        let queue = published.queue;
        let session = published.session;
        let sequence = published.sequence;
        let facts = self.queue(queue);
        // A message that the queue recognised as a duplicate is not taken again.
        let committed = facts.was_committed(id);
        let known = committed || rules::value(&facts.rules, message).is_some();
        if !committed {
            self.published[id as usize] = None;
        }
        self.check(known, || {
            violation!(FalseConfirm, "{queue:?}: {session:?} {sequence} was confirmed and nobody committed it")
        });
    }

    /// Checks a leader's committed state after a turn (promises 1, 2, 4).
    pub(crate) fn queue_state<'a>(
        &mut self,
        queue: QueueId,
        leader: Process,
        epoch: Epoch,
        queue_state: &QueueState,
        entry: impl Fn(u64) -> Option<&'a Bytes>,
    ) {
        let commit = queue_state.applied().index.0;
        let facts = self.queues.entry(queue).or_default();
        let looked_at = facts.looked_at.entry((leader, epoch)).or_default();
        if *looked_at == commit {
            return;
        }
        let first = std::mem::replace(looked_at, commit) + 1;
        // Entries below the base were released, and are missing here.
        let entries = (first..=commit).filter_map(|index| Some((index, entry(index)?)));
        match facts.committed(epoch, queue_state, entries) {
            Ok(left) => {
                let count = |why| left.iter().filter(|reason| **reason == why).count() as u64;
                self.expired += count(SettleReason::Expired);
                self.dropped += count(SettleReason::Dropped);
            }
            Err(what) => self.fail(|| what.at(format!("{queue:?}, {leader:?} in {epoch:?}"))),
        }
    }

    /// A leader that may lack something takes over (§6.3), with this log.
    pub(crate) fn taken_over(&mut self, queue: QueueId, takeover: Takeover, successor: Replica) {
        self.takeovers += 1;
        let facts = self.queue(queue);
        let parting = Parting::new(takeover, successor);
        match parting.history(&facts.histories, &Around { rules: &facts.rules, moved: &facts.moved }) {
            Ok(history) => {
                facts.sites.keep(&history.reserved);
                // An acknowledgement of a missing message has no effect, and another successor
                // may still have the message.
                facts.held.retain(|offset, _| history.messages.contains_key(offset));
                facts.histories.push(history);
                facts.partings.push(parting);
            }
            Err(what) => self.fail(|| what.at(format!("{queue:?}: what is left after a takeover"))),
        }
    }

    /// A member that had everything before a takeover has reported how much that was.
    pub(crate) fn witnessed(&mut self, queue: QueueId, epoch: Epoch, next: u64) {
        self.witnessed += 1;
        self.queue(queue).partings.iter_mut().for_each(|parting| parting.witnessed(epoch, next));
    }

    /// The catalog shows this epoch.
    pub(crate) fn elected(&mut self, queue: QueueId, epoch: Epoch, now: u64) {
        self.queue(queue).leases.elected(epoch, now);
    }

    /// An entry node has sent a message to the leader of this epoch.
    pub(crate) fn addressed(&mut self, queue: QueueId, epoch: Epoch, from: NodeId) {
        self.queue(queue).leases.claimants.insert((epoch, from));
    }

    /// A leader has sent a message to an entry node (promise 4). A deposed leader may do that, because the
    /// entry node drops the message.
    pub(crate) fn sent(&mut self, queue: QueueId, (epoch, now): (Epoch, u64), by: Process, to: NodeId, offset: u64) {
        let facts = self.queue(queue);
        facts.leases.sent(offset, to, (epoch, now));
        let has_claimed = to == by.node || facts.leases.claimants.contains(&(epoch, to));
        let settled = facts.history(epoch).settled.get(&offset).is_some_and(|settled| settled.epoch <= epoch);
        // An unclean takeover may lose the note of the transfer.
        let is_moved = facts.partings.is_empty() && facts.moved.get(&offset).is_some_and(|moved| *moved <= epoch);
        self.check(!is_moved, || {
            violation!(DeliveredAfterTransfer, "{queue:?}: {by:?} in {epoch:?} sent out {offset} after its transfer")
        });
        self.check(has_claimed, || {
            violation!(UnclaimedDelivery, "{queue:?}: {by:?} in {epoch:?} sent {offset} to {to:?}")
        });
        self.check(!settled, || {
            violation!(DeliveredAfterSettle, "{queue:?}: {by:?} sent out {offset} after its settle was committed")
        });
        if let Some(what) = self.queue(queue).overtaking(epoch, offset) {
            self.fail(|| what.at(format!("{queue:?}: {by:?} in {epoch:?}")));
        }
    }

    /// A message reached a client (promises 3 to 8).
    pub(crate) fn delivered(
        &mut self,
        queue: QueueId,
        offset: u64,
        redelivered: bool,
        message: &Message,
        to: Holder,
        alive: impl Fn(Process) -> bool,
    ) {
        self.deliveries += 1;
        self.redeliveries += u64::from(redelivered);
        let id = id(message);
        let excused = |excused: &HashMap<Process, u64>, holder: &Holder| {
            excused.get(&holder.process).is_some_and(|at| *at >= holder.since)
        };
        let facts = self.queues.entry(queue).or_default();
        let mut wrong = None;
        if !facts.is(offset, id) {
            wrong = Some(violation!(
                UncommittedDelivery,
                "message {id} was delivered as {offset} and nobody committed that"
            ));
        }
        let is_protected = facts.leases.is_protected(offset, to.since);
        let sent = facts.leases.delivered(offset, to.process.node);
        match facts.leases.check_order(offset, sent) {
            Ok(()) if facts.is_settled_after(offset, sent) => {
                wrong = Some(violation!(
                    DeliveredAfterSettle,
                    "{offset} of an old leader was delivered after its settle was committed"
                ));
            }
            Ok(()) => {}
            Err(_) if redelivered && facts.is_answered_in(offset, sent) => self.overtaken += 1,
            Err(what) => wrong = Some(what),
        }
        if !facts.delivered.insert(offset) && !redelivered {
            wrong = Some(violation!(
                UnmarkedRedelivery,
                "{offset} was delivered twice, and the second time it was not said"
            ));
        }
        if let Some(holder) = facts.held.get(&offset)
            && alive(holder.process)
            && (is_protected || !excused(&self.excused, holder))
        {
            wrong =
                Some(violation!(DoubleDelivery, "{offset} went to {to:?} while {holder:?} has it, whose node is well"));
        }
        facts.held.insert(offset, to);
        wrong = facts.overlap(offset).or(wrong);
        if let Some(handed) = facts.sites.handed.get(&offset).filter(|handed| Some(handed.site) != to.site) {
            wrong =
                Some(violation!(ReservationBroken, "{offset} went to {to:?} and may be at another site: {handed:?}"));
        }
        if facts.rules.kind == QueueKind::Delayed {
            wrong = Some(violation!(RuleBroken, "{offset} was delivered, and is only to move on"));
        }
        // It may have been on its way to a node that slept repeatedly, or have waited for the
        // link of its site.
        if to.site.is_none()
            && let Some(due) = facts.known(offset).and_then(Known::due)
            && due + 8_000 < to.wall()
        {
            wrong = Some(violation!(RuleBroken, "{offset} was delivered long after its time, {due} at {}", to.wall()));
        }
        match published(&mut self.published, id) {
            Some(published) if published.queue == queue => published.delivered = true,
            _ => wrong = Some(violation!(UncommittedDelivery, "message {id} was never published here")),
        }
        if let Some(what) = wrong {
            self.fail(|| what.at(format!("{queue:?}")));
        }
    }

    /// A client returned a message, or its channel did.
    pub(crate) fn returned(&mut self, queue: QueueId, offset: u64, by: usize) {
        let facts = self.queue(queue);
        if facts.held.get(&offset).is_some_and(|holder| holder.client == by) {
            facts.held.remove(&offset);
        }
    }

    /// A site's link was given a message (§4.9).
    pub(crate) fn handed(&mut self, queue: QueueId, site: &'static str, offset: u64, to: Reservation) {
        let facts = self.queue(queue);
        let wrong = facts.sites.handed(site, offset, to);
        if !facts.partings.is_empty() {
            facts.sites.keep(&facts.histories[facts.partings.len()].reserved);
        }
        if let Some(what) = wrong {
            self.fail(|| what.at(format!("{queue:?}")));
        }
    }

    /// The link published the message at its site.
    pub(crate) fn arrived(&mut self, queue: QueueId, site: &'static str, offset: u64, to: Reservation) {
        self.shared += 1;
        let facts = self.queue(queue);
        // A consumer that was cut off may have had the message, and acknowledged it late.
        let gone = facts.now().settled.contains_key(&offset);
        // If the log lacks the record that the message was reserved, taken back or settled, the
        // site may take it for one that it is done with (§6.3).
        let before = &facts.histories[..facts.histories.len() - 1];
        let done = |history: &History| {
            history.has_reclaimed(to.number)
                || history.settled.contains_key(&offset)
                || history.reserved.contains_key(&offset) && !facts.now().reserved.contains_key(&offset)
        };
        let missing = facts.partings.iter().any(|parting| parting.may_miss(offset));
        let gone = gone || missing || before.iter().any(done);
        if let Some(what) = facts.sites.arrived(site, offset, to, gone) {
            self.fail(|| what.at(format!("{queue:?}")));
        }
    }

    /// A link returned a message that it did not use.
    pub(crate) fn unused(&mut self, queue: QueueId, offset: u64, by: usize) {
        self.returned(queue, offset, by);
        self.queue(queue).sites.unused(offset);
    }

    /// Changes what is known of the sites of all queues.
    pub(crate) fn sites(&mut self, change: impl Fn(&mut Sites)) {
        self.queues.values_mut().for_each(|facts| change(&mut facts.sites));
    }

    /// A client's consumer was cancelled, and all its messages went back.
    pub(crate) fn gave_up(&mut self, queue: QueueId, by: usize) {
        self.queue(queue).held.retain(|_, holder| holder.client != by);
    }

    /// The queue is purged, so messages may disappear without a delivery.
    pub(crate) fn purged(&mut self, queue: QueueId) {
        self.queue(queue).purged = true;
    }
}
