//! The links of other sites that share a queue, and those sites (§4.9). A link takes the messages
//! reserved for its site, breaks off at any moment, and comes again. The site keeps what it gets,
//! and recognises by the numbers what it has already.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use warren_history::{Rng, violation};
use warren_queue_messages::{ConsumerKey, ConsumerSpec};
use warren_replication::message::SettleReason;
use warren_replication::reserved::Reservation;
use warren_shard::step::{Local, ToChannel};
use warren_types::{Offset, QueueId, Session};

use crate::clients::Wants;
use crate::oracle::{Holder, Oracle};
use crate::violation::{Kind, Violation};

/// The other sites.
pub(crate) const SITES: [&str; 2] = ["rome", "oslo"];

/// Whether a site's links can connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// They can connect.
    Open,
    /// The site is given up for lost here, so its links are refused.
    Refused,
    /// The site cannot be reached.
    Gone,
}

/// A link. When its connection ends, it becomes the next one.
#[derive(Debug, Default)]
pub(crate) struct Link {
    site: &'static str,
    prefetch: u32,
    /// The consumer's number, and whether it is attached.
    number: Option<(u64, bool)>,
    next_number: u64,
    unwritten: u32,
    /// Messages that it received and has not published at its site.
    got: Vec<(u64, Reservation)>,
    /// Messages that are at its site and not acknowledged here.
    kept: Vec<u64>,
}

impl Link {
    pub(crate) fn new(site: &'static str, prefetch: u32) -> Self {
        Self { site, prefetch, ..Self::default() }
    }

    /// Whether it belongs to this site and is connected.
    pub(crate) fn connects(&self, site: &str) -> bool {
        self.site == site && self.number.is_some()
    }

    pub(crate) fn site(&self) -> &'static str {
        self.site
    }

    /// Whether it holds no messages.
    pub(crate) fn is_done(&self) -> bool {
        self.got.is_empty() && self.kept.is_empty()
    }

    /// Takes a random step. Returns true if its channel is closed and opened again.
    pub(crate) fn act(
        &mut self,
        (queue, session, me): (QueueId, Session, usize),
        (calm, reach): (bool, Reach),
        rng: &mut Rng,
        oracle: &mut Oracle,
        wants: &mut Wants,
    ) -> bool {
        let key = |number| ConsumerKey { process: session.process, connection: session.connection, channel: 1, number };
        let gone = reach == Reach::Gone && (self.number.is_some() || !self.is_done());
        if gone || !calm && rng.percent(4) {
            // The link breaks off. Nobody here learns which of its messages are at its site.
            for offset in self.got.drain(..).map(|(offset, _)| offset).chain(self.kept.drain(..)) {
                oracle.returned(queue, offset, me);
            }
            self.number = None;
            self.unwritten = 0;
            wants.push((queue, Local::ChannelClosed { session }));
            return true;
        }
        if let Some((number, _)) = self.number
            && self.unwritten > 0
        {
            wants.push((queue, Local::Written(key(number), std::mem::take(&mut self.unwritten))));
        }
        if self.number.is_none() && reach == Reach::Open && (calm || rng.percent(70)) {
            self.next_number += 1;
            let number = session.connection * 1_000_000 + self.next_number;
            self.number = Some((number, false));
            let spec = ConsumerSpec {
                prefetch: self.prefetch,

                site: Some(Bytes::from_static(self.site.as_bytes())),
                ..ConsumerSpec::new(key(number))
            };
            wants.push((queue, Local::Consume { spec: Box::new(spec), cancel_on_failover: false }));
        }
        if !self.got.is_empty() && (calm || rng.percent(70)) {
            let all = self.got.len() as u64;
            let count = if calm { all } else { rng.between(1, all) } as usize;
            for (offset, reservation) in self.got.drain(..count) {
                oracle.arrived(queue, self.site, offset, reservation);
                self.kept.push(offset);
            }
        }
        if !self.kept.is_empty() && (calm || rng.percent(60)) {
            let all = self.kept.len() as u64;
            let count = if calm { all } else { rng.between(1, all) } as usize;
            let offsets = self.kept.drain(..count).map(Offset).collect();
            wants.push((queue, Local::Settle(offsets, SettleReason::Acked)));
        }
        // Nobody at its site waits for messages any more, so it stops and returns those that it
        // has not published.
        if !calm
            && rng.percent(6)
            && let Some((number, _)) = self.number.take_if(|(_, attached)| *attached)
        {
            self.unwritten = 0;
            wants.push((queue, Local::Cancel(key(number))));
            let unused: Vec<u64> = self.got.drain(..).map(|(offset, _)| offset).collect();
            unused.iter().for_each(|offset| oracle.unused(queue, *offset, me));
            if !unused.is_empty() {
                wants.push((queue, Local::Return(unused.into_iter().map(Offset).collect())));
            }
        }
        false
    }

    /// Takes an answer of the broker. Returns false if the answer is impossible.
    pub(crate) fn hear(
        &mut self,
        event: ToChannel,
        holder: Holder,
        oracle: &mut Oracle,
        alive: impl Fn(warren_types::Process) -> bool,
        wants: &mut Wants,
    ) -> bool {
        match event {
            ToChannel::Deliver { queue, consumer, offset, redelivered, reservation, message, .. } => {
                if self.number.map(|(number, _)| number) != Some(consumer) {
                    // The message crossed with the cancellation of its consumer.
                    wants.push((queue, Local::Return(vec![offset])));
                    return true;
                }
                let Some(reservation) = reservation else {
                    oracle.fail(|| {
                        violation!(ReservationBroken, "{queue:?}: a link received {offset} without a reservation")
                    });
                    return true;
                };
                let holder = Holder { site: Some(self.site), ..holder };
                oracle.delivered(queue, offset.0, redelivered, &message, holder, alive);
                oracle.handed(queue, self.site, offset.0, reservation);
                self.unwritten += 1;
                self.got.push((offset.0, reservation));
            }
            ToChannel::Consuming { consumer, attached } => {
                if self.number == Some((consumer, false)) && attached {
                    self.number = Some((consumer, true));
                }
            }
            ToChannel::Cancelled { .. } | ToChannel::Gone { .. } => {
                // The queue is deleted.
                let next_number = self.next_number;
                *self = Self { next_number, number: Some((0, true)), ..Self::new(self.site, self.prefetch) };
            }
            _ => return false,
        }
        true
    }
}

/// What is known of a message that was given to a site's links.
#[derive(Debug)]
pub(crate) struct Handed {
    pub(crate) site: &'static str,
    number: u64,
    times: u32,
    /// Whether the site has been given up for lost since. The message may go to others once it is
    /// taken back.
    given_up: bool,
}

/// What the oracle knows of other sites.
#[derive(Debug, Default)]
pub(crate) struct Sites {
    /// By offset: messages that a site may have, and that nobody else may get.
    pub(crate) handed: HashMap<u64, Handed>,
    numbers: HashMap<(&'static str, u64), u64>,
    /// By site: the floor and the numbers that its queue knows.
    taken: BTreeMap<&'static str, (u64, BTreeSet<u64>)>,
    /// By site: the messages that it has.
    kept: BTreeMap<&'static str, BTreeSet<u64>>,
    /// Messages that a site may have under several numbers (§4.9, §6.3).
    renumbered: BTreeSet<u64>,
    /// Sites that are given up for lost, as far as some node may know.
    lost: BTreeSet<&'static str>,
    /// Messages that were taken back from such a site, although it may have them.
    pub(crate) taken_back: u64,
}

impl Sites {
    /// A link was given a message. Returns what is wrong with that.
    pub(crate) fn handed(&mut self, site: &'static str, offset: u64, to: Reservation) -> Option<Violation> {
        let new = Handed { site, number: to.number, times: 0, given_up: false };
        let handed = self.handed.entry(offset).or_insert(new);
        handed.times += 1;
        handed.given_up = self.lost.contains(site);
        let before = self.numbers.insert((site, to.number), offset);
        if handed.number != to.number || before.is_some_and(|other| other != offset) || to.floor > to.number {
            return Some(violation!(
                ReservationBroken,
                "{offset} is {to:?} of {site}, and was {handed:?}; the number was {before:?}'s"
            ));
        }
        None
    }

    /// A link published the message at its site, which knows by the number whether it has the
    /// message or needs it no more. Returns what is wrong with the result.
    pub(crate) fn arrived(
        &mut self,
        site: &'static str,
        offset: u64,
        to: Reservation,
        gone: bool,
    ) -> Option<Violation> {
        let (floor, taken) = self.taken.entry(site).or_default();
        *floor = to.floor.max(*floor);
        *taken = taken.split_off(floor);
        let known = to.number < *floor || !taken.insert(to.number);
        let kept = self.kept.entry(site).or_default();
        match (known, kept.insert(offset)) {
            (true, true) if !gone => {
                Some(violation!(WrongAtSite, "{offset}, {to:?}, is taken for known at {site}, and was never there"))
            }
            (false, false) if !self.renumbered.contains(&offset) => {
                Some(violation!(WrongAtSite, "{offset}, {to:?}, is kept twice at {site}"))
            }
            _ => None,
        }
    }

    /// Another leader's log decides what is reserved (§6.3), or a former leader goes on without
    /// knowing of it. If the log lacks the reservation of a message, the message may arrive at
    /// its site twice, under different numbers.
    pub(crate) fn keep(&mut self, reserved: &HashMap<u64, (Bytes, u64)>) {
        let stays = |offset: &u64, handed: &Handed| {
            reserved.get(offset).is_some_and(|(site, number)| *site == handed.site && *number == handed.number)
        };
        let lost = self.handed.extract_if(|offset, handed| !stays(offset, handed));
        self.renumbered.extend(lost.map(|(offset, _)| offset));
    }

    /// An operator gives a site up for lost. The site keeps the messages that it has.
    pub(crate) fn give_up(&mut self, site: &'static str) {
        self.lost.insert(site);
        self.handed.values_mut().filter(|handed| handed.site == site).for_each(|handed| handed.given_up = true);
    }

    /// The site comes back with empty disks.
    pub(crate) fn emptied(&mut self, site: &'static str) {
        self.taken.remove(site);
        self.kept.remove(site);
    }

    /// All nodes know that the site is admitted again.
    pub(crate) fn admitted(&mut self, site: &'static str) {
        self.lost.remove(site);
    }

    /// It is committed that the message is reserved for no site any more. If a lost site had it,
    /// it may be handed out twice.
    pub(crate) fn reclaimed(&mut self, offset: u64) {
        if self.handed.get(&offset).is_some_and(|handed| handed.given_up) {
            self.handed.remove(&offset);
            self.renumbered.insert(offset);
            self.taken_back += 1;
        }
    }

    /// The only link that ever had the message did not use it.
    pub(crate) fn unused(&mut self, offset: u64) {
        if self.handed.get(&offset).is_some_and(|handed| handed.times == 1) {
            self.handed.remove(&offset);
        }
    }
}
