//! The steps that are possible in a state, and their effects.

use std::fmt;
use std::sync::Arc;

use super::bound::Bound;
use super::state::{Guarantee, InFlight, LATER, Link, NOW, QUEUE, Shared, State, settings};
use crate::exit::Exit;
use crate::message::MirrorMessage;
use crate::replica::Replica;
use crate::sim::catalog::Catalog;
use crate::sim::disk::Disk;
use crate::sim::oracle::Allowed;
use crate::sim::publisher::body;
use crate::step::{Action, Conflict, Event, Proposal};
use warren_message::Message;
use warren_types::{Boot, Clock, Epoch, Incarnation, LogEnd, NodeId, Offset, Process, Session};

/// One step. The loss of a message needs none: the message never arrives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// A message arrives. Unless `last` is set, it will arrive again.
    Deliver { nth: usize, last: bool, message: Shared<InFlight> },
    /// The node's writes reach its disk.
    Sync(usize),
    /// The node applies the next change of the catalog.
    Apply(usize),
    /// The publisher sends the leader its next message, if there is one. A new leader gets all
    /// earlier messages too.
    Publish { node: usize, messages: u8 },
    /// A consumer acknowledges the first live message.
    Settle { node: usize, offset: u64 },
    /// All timeouts of a leader expire.
    Tick(usize),
    /// The catalog elects a leader, while these nodes are believed to be alive.
    Elect { live: Vec<usize> },
    /// An unclean election among these nodes, because no live member has all committed entries. The longest log wins
    /// (§6.3).
    ElectUnclean { live: Vec<usize> },
    /// The process crashes.
    Crash { node: usize, loss: Loss },
    /// A new process starts.
    Start(usize),
}

/// The data that a node loses in a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// Nothing. The operating system has the writes, but may still lose them in a power failure.
    Nothing,
    /// The unsynced writes, except for this many that survive.
    Unsynced(u64),
    /// Everything.
    Disk,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deliver { message, last: true, .. } => f.write_str(&describe(message)),
            Self::Deliver { message, .. } => write!(f, "{}, and stays on its way", describe(message)),
            Self::Sync(node) => write!(f, "{node} has synced"),
            Self::Apply(node) => write!(f, "{node} applies the catalog's next state"),
            Self::Publish { node, messages } => write!(f, "publisher to {node}: messages 1 to {messages}"),
            Self::Settle { node, offset } => write!(f, "consumer to {node}: settles offset {offset}"),
            Self::Tick(node) => write!(f, "time passes at {node}"),
            Self::Elect { live } => write!(f, "the catalog elects, {live:?} are held for alive"),
            Self::ElectUnclean { live } => write!(f, "the catalog elects the longest log of {live:?}"),
            Self::Crash { node, loss: Loss::Nothing } => write!(f, "{node}'s process ends"),
            Self::Crash { node, loss: Loss::Unsynced(survive) } => {
                write!(f, "{node} loses power, {survive} unsynced writes survive")
            }
            Self::Crash { node, loss: Loss::Disk } => write!(f, "{node} ends and loses its disk"),
            Self::Start(node) => write!(f, "{node} starts"),
        }
    }
}

fn session() -> Session {
    let process = Process { node: NodeId(77), incarnation: Incarnation(1), boot: Boot(1) };
    Session::new(process, 1, 1, 0)
}

impl State {
    pub(super) fn steps(&self, bound: &Bound, steps: &mut Vec<Step>) {
        if self.violation.is_some() {
            return;
        }
        for messages in self.messages.values() {
            let reach = 1 + usize::from(bound.overtakes - self.spent.overtaken);
            for (nth, message) in messages.iter().enumerate().take(reach) {
                let mut push = |last| {
                    steps.push(Step::Deliver { nth, last, message: message.clone() });
                };
                push(true);
                if self.spent.doubled < bound.doubles {
                    push(false);
                }
            }
        }
        for (nth, node) in self.nodes.iter().enumerate() {
            let Some(replica) = &node.replica else {
                steps.push(Step::Start(nth));
                continue;
            };
            if !node.disk.is_idle() {
                steps.push(Step::Sync(nth));
            }
            if self.applied[nth] < self.catalog.history.len() {
                steps.push(Step::Apply(nth));
            }
            if replica.is_leading() {
                self.steps_of_leader(nth, replica, bound, steps);
            }
            if self.spent.crashed < bound.crashes {
                steps.push(Step::Crash { node: nth, loss: Loss::Nothing });
                for survive in 0..node.disk.unsynced() {
                    steps.push(Step::Crash { node: nth, loss: Loss::Unsynced(survive) });
                }
                if self.spent.disks < bound.disks && self.another_is_intact(nth) {
                    steps.push(Step::Crash { node: nth, loss: Loss::Disk });
                }
            }
        }
        if self.spent.elected < bound.elections {
            self.elections(steps);
        }
        if bound.lag > 0 && self.catalog.now().leader.is_none() {
            self.unclean_elections(steps);
        }
    }

    /// Every set of running replicas that may be believed to be alive.
    fn believed(&self) -> impl Iterator<Item = Vec<usize>> {
        let running: Vec<usize> = (0..self.nodes.len()).filter(|nth| self.nodes[*nth].replica.is_some()).collect();
        (0_usize..1 << running.len()).map(move |mask| {
            running.iter().enumerate().filter(|(bit, _)| mask >> bit & 1 == 1).map(|(_, nth)| *nth).collect()
        })
    }

    fn unclean_elections(&self, steps: &mut Vec<Step>) {
        let mut seen = Vec::new();
        for live in self.believed() {
            let outcome = self.elected_unclean(&live).map(|(catalog, _)| Arc::clone(catalog.now()));
            if let Some(outcome) = outcome.filter(|outcome| !seen.contains(outcome)) {
                seen.push(outcome);
                steps.push(Step::ElectUnclean { live });
            }
        }
    }

    fn elected_unclean(&self, live: &[usize]) -> Option<(Catalog, LogEnd)> {
        let seen = live.iter().map(|nth| self.nodes[*nth].process).collect();
        let mut catalog = Catalog::clone(&self.catalog);
        let end = catalog.elect_unclean(&seen)?;
        Some((catalog, end))
    }

    fn steps_of_leader(&self, nth: usize, replica: &Replica, bound: &Bound, steps: &mut Vec<Step>) {
        let published = self.spent.published;
        let again = replica.known_epoch() > self.spent.resent && published > 0;
        // An entry node that knows an epoch talks to no older leader (§6.8).
        if replica.known_epoch() >= self.spent.resent {
            if published < bound.messages {
                steps.push(Step::Publish { node: nth, messages: published + 1 });
            } else if again {
                steps.push(Step::Publish { node: nth, messages: published });
            }
        }
        if self.spent.settled < bound.settles
            && let Some(offset) = replica.queue_state().live().first()
        {
            steps.push(Step::Settle { node: nth, offset });
        }
        if self.spent.ticked < bound.ticks {
            steps.push(Step::Tick(nth));
        }
    }

    /// The elections that the controller may hold, but only one for each different result.
    fn elections(&self, steps: &mut Vec<Step>) {
        let mut seen = Vec::new();
        let now = self.catalog.now();
        for live in self.believed() {
            let outcome = self.elected(&live);
            if outcome.now() != now && !seen.iter().any(|other: &Catalog| other.now() == outcome.now()) {
                seen.push(outcome);
                steps.push(Step::Elect { live });
            }
        }
    }

    fn another_is_intact(&self, nth: usize) -> bool {
        let now = self.catalog.now();
        now.isr.iter().chain(&now.eligible).any(|member| {
            let other = member.node.0 as usize;
            other != nth && self.nodes[other].process.member() == *member
        })
    }

    pub(super) fn take(&self, bound: &Bound, step: &Step) -> Option<Self> {
        let mut next = self.clone();
        match step {
            Step::Deliver { nth, last, message } => {
                next.spent.doubled += u8::from(!last);
                next.spent.overtaken += u8::from(*nth > 0);
                next.deliver(&message.link(), *nth, *last);
            }
            Step::Sync(node) => next.sync_once(*node),
            Step::Apply(node) => next.apply_catalog(*node),
            Step::Publish { node, messages } => next.publish(*node, *messages),
            Step::Settle { node, offset } => {
                next.spent.settled += 1;
                let settle = Proposal::Settle { offsets: vec![Offset(*offset)], exit: Exit::Acknowledged };
                next.propose(*node, settle);
            }
            Step::Tick(node) => {
                next.spent.ticked += 1;
                next.step(*node, LATER, Event::Tick);
            }
            Step::Elect { live } => {
                next.spent.elected += 1;
                next.catalog = Shared::new(self.elected(live));
            }
            Step::ElectUnclean { live } => {
                let (catalog, end) = self.elected_unclean(live)?;
                let allowed = Allowed { max_lag: catalog.now().max_lag, kept: end.kept };
                next.unclean.insert(catalog.now().epoch, allowed);
                next.catalog = Shared::new(catalog);
            }
            Step::Crash { node, loss } => next.crash(*node, *loss),
            Step::Start(node) => next.start(*node, bound),
        }
        if bound.crashes == next.spent.crashed {
            next.slow_disks = false;
        }
        if !next.slow_disks {
            (0..next.nodes.len()).for_each(|nth| next.sync(nth));
        }
        next.check_members();
        (next != *self).then_some(next)
    }

    pub(super) fn step(&mut self, nth: usize, now: Clock, event: Event) {
        self.act(nth, |replica, out| {
            replica.step(now, event, out);
            replica.seal(now, out);
        });
    }

    fn propose(&mut self, nth: usize, proposal: Proposal) {
        self.act(nth, |replica, out| {
            replica.propose(NOW, proposal, out);
            replica.seal(NOW, out);
        });
    }

    /// Carries out the actions of a replica in order, as a driver does.
    fn act(&mut self, nth: usize, turn: impl FnOnce(&mut Replica, &mut Vec<Action>)) {
        let mut node = self.nodes[nth].clone();
        let mut later = Vec::new();
        node.change(|node| {
            let Some(replica) = node.replica.as_mut() else { return };
            let mut actions = Vec::new();
            turn(replica, &mut actions);
            let mut queue = std::collections::VecDeque::from(actions);
            while let Some(action) = queue.pop_front() {
                match action {
                    Action::Write(write) => node.disk.write(write),
                    // The store replies immediately, with the entries on its disk.
                    Action::Read { reader, first, .. } => {
                        let entries = node.disk.read(first, 8);
                        let mut more = Vec::new();
                        replica.step(NOW, Event::LogRead { reader, first, entries }, &mut more);
                        queue.extend(more);
                    }
                    other => later.push(other),
                }
            }
        });
        self.nodes[nth] = node.clone();
        let process = node.process;
        let epoch = node.replica.as_ref().map_or(Epoch(0), Replica::known_epoch);
        for action in later {
            match action {
                Action::Send { to, message } => {
                    if let Some(replica) = &node.replica {
                        self.judge(Guarantee::Answered, node.disk.check_report(replica, &message));
                    }
                    let to = self.nodes[to.0 as usize].process;
                    self.send(InFlight::Mirror { to, from: process, message });
                }
                Action::ProposeIsr { from, isr, trailing } => {
                    self.send(InFlight::CatalogRequest { by: process, from, isr, trailing });
                }
                Action::Offer { to, end } => self.send(InFlight::Offer { by: process, to, end }),
                Action::Leading => {
                    if let Some(replica) = &node.replica {
                        let mut oracle = self.oracle.clone();
                        // The elected replica may have crashed before it could lead.
                        let later = self.unclean.split_off(&replica.known_epoch().next());
                        if let Some((elected, allowed)) = std::mem::replace(&mut self.unclean, later).pop_last() {
                            let cost = oracle.change(|oracle| oracle.on_unclean(elected, replica, allowed));
                            self.judge(Guarantee::Bounded, cost.map(|_| ()));
                        }
                        let verdict = oracle.change(|oracle| oracle.on_leading(process, replica));
                        self.oracle = oracle;
                        self.judge(Guarantee::Leader, verdict);
                    }
                }
                Action::Committed(effects) => {
                    let stored = node.disk.read(effects.index, 1).pop();
                    let mut oracle = self.oracle.clone();
                    let verdict = oracle.change(|oracle| oracle.on_committed(epoch, &effects, stored));
                    self.oracle = oracle;
                    self.judge(Guarantee::Committed, verdict);
                }
                Action::Repeated { session, confirmed, .. } => {
                    let oracle = self.oracle.clone();
                    for sequence in confirmed.iter().flat_map(|confirm| confirm.first..=confirm.last) {
                        if !oracle.has_committed(session, sequence) {
                            self.violate(Guarantee::Committed, format!("{sequence} is confirmed and not committed"));
                        }
                    }
                }
                Action::Conflict(from, conflict @ (Conflict::Kept | Conflict::Forked)) => {
                    self.violate(
                        Guarantee::Broken,
                        format!("the leader lacks the committed entry {from}: {conflict:?}"),
                    );
                }
                _ => {}
            }
        }
        if let Some(replica) = &node.replica {
            self.judge(Guarantee::Broken, replica.check_invariants().map_err(|error| error.to_string()));
            let verdict = self.oracle.check(process, replica, &node.disk);
            self.judge(Guarantee::Applied, verdict);
        }
    }

    fn send(&mut self, message: InFlight) {
        let messages = self.messages.entry(message.link()).or_default();
        let message = Shared::new(message);
        // Sending the same message again before it has arrived makes no difference.
        if messages.last() != Some(&message) {
            messages.push(message);
        }
    }

    pub(super) fn deliver(&mut self, link: &Link, nth: usize, last: bool) {
        let Some(messages) = self.messages.get_mut(link) else { return };
        let message = messages[nth].clone();
        if last {
            messages.remove(nth);
            if messages.is_empty() {
                self.messages.remove(link);
            }
        }
        match &*message {
            InFlight::Mirror { to, from, message } => {
                let event = Event::Mirror { from: *from, message: message.clone() };
                self.step(to.node.0 as usize, NOW, event);
            }
            InFlight::CatalogRequest { by, from, isr, trailing } => {
                self.catalog.change(|catalog| catalog.propose(*by, from, isr.clone(), trailing.clone()));
            }
            InFlight::Offer { by, to, end } => self.catalog.change(|catalog| catalog.offer(*by, to, *end)),
        }
    }

    /// Syncs until nothing is left to write, since each answer may cause new writes.
    pub(super) fn sync(&mut self, nth: usize) {
        while !self.nodes[nth].disk.is_idle() {
            self.sync_once(nth);
        }
    }

    fn sync_once(&mut self, nth: usize) {
        let ordinal = self.nodes[nth].change(|node| node.disk.sync(u64::MAX));
        self.step(nth, NOW, Event::Persisted(ordinal));
    }

    pub(super) fn apply_catalog(&mut self, nth: usize) {
        let assignment = Arc::clone(&self.catalog.history[self.applied[nth]]);
        self.applied[nth] += 1;
        self.step(nth, NOW, Event::Assigned(assignment));
    }

    /// Publishes like an entry node: in order, resending everything in a new epoch. Confirms never arrive, so the
    /// leader must deduplicate.
    fn publish(&mut self, nth: usize, messages: u8) {
        let epoch = self.nodes[nth].replica.as_ref().map_or(Epoch(0), Replica::known_epoch);
        let first = if epoch > self.spent.resent { 1 } else { u64::from(messages) };
        self.spent.resent = epoch;
        self.spent.published = messages;
        let messages = (first..=messages.into())
            .map(|sequence| (sequence, Message { body: body(&session(), sequence), ..Message::default() }));
        let messages = messages.collect();
        self.propose(nth, Proposal::Publish { session: session(), floor: 1, prev: first - 1, messages, terms: None });
    }

    fn elected(&self, live: &[usize]) -> Catalog {
        let seen = live.iter().map(|nth| self.nodes[*nth].process).collect();
        let dead = (0..self.nodes.len()).filter(|nth| !live.contains(nth)).map(|nth| NodeId(nth as u64)).collect();
        let mut catalog = Catalog::clone(&self.catalog);
        catalog.elect(&seen, &dead, None);
        catalog
    }

    fn crash(&mut self, nth: usize, loss: Loss) {
        self.spent.crashed += 1;
        let incarnation = self.incarnation_of_new_disk();
        let process = self.nodes[nth].process;
        self.nodes[nth].change(|node| {
            node.replica = None;
            match loss {
                Loss::Nothing => node.disk.process_crash(),
                Loss::Unsynced(survive) => node.disk.power_loss(survive),
                Loss::Disk => {
                    node.disk = Disk::default();
                    node.process.incarnation = incarnation;
                }
            }
        });
        self.spent.disks += u8::from(loss == Loss::Disk);
        // Messages to a process are lost with its connections. If a node loses its disk, its catalog requests are lost
        // too, as guarantee 1 requires.
        self.messages.retain(|(from, to), _| match to {
            Some(to) => *to != process,
            None => loss != Loss::Disk || *from != process,
        });
    }

    /// Starts a new process, which is registered before it replies to any request (§1).
    fn start(&mut self, nth: usize, bound: &Bound) {
        let verdict = self.nodes[nth].change(|node| {
            node.process.boot = node.process.boot.next();
            let recovery = node.disk.recover(QUEUE, true)?;
            node.replica = Some(Replica::new(node.process, recovery, settings(bound)));
            Ok::<(), String>(())
        });
        self.judge(Guarantee::Broken, verdict);
        let process = self.nodes[nth].process;
        self.catalog.change(|catalog| catalog.register(process, None));
        self.applied[nth] = self.catalog.history.len() - 1;
        self.apply_catalog(nth);
        for other in (0..self.nodes.len()).filter(|other| *other != nth) {
            if self.nodes[other].replica.as_ref().is_some_and(Replica::is_leading) {
                self.step(other, NOW, Event::LinkUp(process));
            }
        }
    }
}

fn describe(message: &InFlight) -> String {
    match message {
        InFlight::Mirror { to, from, message } => {
            let message = match message {
                MirrorMessage::Append { epoch, prev, commit, entries, .. } => format!(
                    "append of {} after {}/{} in epoch {epoch}, commit {commit}",
                    entries.len(),
                    prev.epoch,
                    prev.index
                ),
                MirrorMessage::Install { epoch, .. } => format!("install in epoch {epoch}"),
                other => format!("{other:?}"),
            };
            format!("{} to {}: {message}", from.node, to.node)
        }
        InFlight::CatalogRequest { by, from, isr, .. } => {
            let isr: Vec<u64> = isr.iter().map(|member| member.node.0).collect();
            format!("{} to the catalog: in sync {isr:?} instead of {}/{}", by.node, from.epoch, from.version)
        }
        InFlight::Offer { by, end, .. } => format!("{} to the catalog: it would lead with {end:?}", by.node),
    }
}
