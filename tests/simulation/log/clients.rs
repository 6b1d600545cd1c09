//! The clients of a stream, and the oracle that watches all of them. Each attempt of a request is a connection of its own.

use std::collections::{BTreeMap, BTreeSet};

use warren_history::Rng;
use warren_message::{Envelope, Message, Part, Producer, Transactional};
use warren_queue_messages::{
    ConsumerKey, ConsumerSpec, Expected, Fetch, Fetched, Isolation, NamedAnswer, NamedRequest, ReadFrom, Reading,
    Start, TransactionId,
};
use warren_replication::producers::Verdict;
use warren_shard::step::{Local, ToChannel};
use warren_types::{Offset, Process, Session};

use super::batch::{self, Record};
use crate::cluster::{MS, NODES, QUEUE, Requests};

/// Producer 0 has no transactions.
const PRODUCERS: usize = 3;
/// Readers 0 and 1 fetch, with different isolation. Reader 2 is a consumer.
const READERS: usize = 3;
const CONSUMER: usize = PRODUCERS + 2;
/// The last actor increments a position.
pub(super) const ACTORS: usize = PRODUCERS + READERS + 1;
const KEYS: u64 = 24;

/// A request whose answer the run itself inspects.
pub(super) enum Probe {
    Fetch(Fetch),
    Named(NamedRequest),
}

#[derive(Clone, Debug, Default)]
enum Step {
    #[default]
    Idle,
    Begin,
    Write(Vec<Record>),
    End(Part),
}

#[derive(Debug, Default)]
struct Writer {
    step: Step,
    epoch: u64,
    sequence: u64,
    transaction: u64,
    /// The confirmed records of its open transaction.
    written: Vec<(u64, Record)>,
}

#[derive(Debug, Default)]
struct Reader {
    next: u64,
    seen: BTreeMap<u64, Record>,
    /// The producers whose aborted transactions have begun, as Kafka's clients track them.
    aborting: BTreeSet<u64>,
}

pub(super) struct Clients {
    rng: Rng,
    writers: [Writer; PRODUCERS],
    readers: [Reader; READERS],
    /// For each actor: the number of its current request, and when that was last sent.
    current: [(u64, Option<u64>); ACTORS],
    /// For each connection: its actor, and the number of the request.
    attempts: Vec<(usize, u64)>,
    consumer_at: Option<Process>,
    ids: u16,
    /// The position as last read, and the values from which it was incremented.
    counter: Option<u64>,
    incremented: BTreeSet<u64>,
    /// The records of transactions that are decided to commit, and those of producer 0, by offset.
    pub(super) committed: BTreeMap<u64, Record>,
    pub(super) aborted: usize,
    pub(super) probed: Option<Fetched>,
    pub(super) is_draining: bool,
    failure: Option<String>,
}

impl Clients {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: Rng::new(!seed),
            writers: Default::default(),
            readers: Default::default(),
            current: Default::default(),
            attempts: vec![(ACTORS, 0)],
            consumer_at: None,
            ids: 0,
            counter: None,
            incremented: BTreeSet::new(),
            committed: BTreeMap::new(),
            aborted: 0,
            probed: None,
            is_draining: false,
            failure: None,
        }
    }

    /// The node of an actor that always uses the same one.
    pub(super) fn home(actor: usize) -> Option<usize> {
        (actor == CONSUMER).then_some(actor % NODES)
    }

    pub(super) fn verdict(&mut self) -> Result<(), String> {
        self.failure.take().map_or(Ok(()), Err)
    }

    fn fail(&mut self, failure: String) {
        self.failure.get_or_insert(failure);
    }

    pub(super) fn is_done(&self) -> bool {
        let end = self.committed.last_key_value().map_or(0, |(offset, _)| offset + 1);
        self.writers.iter().all(|it| matches!(it.step, Step::Idle)) && self.readers.iter().all(|it| it.next >= end)
    }

    pub(super) fn outstanding(&self) -> String {
        format!("{:?}, readers at {:?}", self.writers, self.readers.each_ref().map(|reader| reader.next))
    }

    /// Every reader has seen the committed records. Of a compacted stream, it has seen enough for the same final values.
    pub(super) fn check_readers(&self, is_compacted: bool) -> Result<(), String> {
        let values = |records: &BTreeMap<u64, Record>| -> BTreeMap<u8, Record> {
            records.values().map(|record| (record.key, *record)).collect()
        };
        for (nth, Reader { seen, .. }) in self.readers.iter().enumerate() {
            if let Some(wrong) = seen.iter().find(|(offset, record)| self.committed.get(offset) != Some(record)) {
                return Err(format!("reader {nth} saw {wrong:?}, which is not committed"));
            }
            if values(seen) != values(&self.committed) || !is_compacted && seen.len() != self.committed.len() {
                return Err(format!("reader {nth} missed records"));
            }
        }
        Ok(())
    }

    pub(super) fn probe(&mut self, probe: Probe) -> Local {
        match probe {
            Probe::Fetch(fetch) => Local::Fetch { connection: 0, channel: 1, request: 0, fetch },
            Probe::Named(named) => Local::Named { connection: 0, channel: 1, request: 0, named: Box::new(named) },
        }
    }

    /// Sends the actor's current request, for the first time or again.
    pub(super) fn act(&mut self, actor: usize, process: Process, now: u64) -> Requests {
        let timeout = if self.is_draining { 500 * MS } else { self.rng.between(0, 200 * MS) };
        if self.current[actor].1.is_some_and(|sent| now < sent + timeout) {
            return Vec::new();
        }
        let connection = self.attempts.len() as u64;
        let named = |named| Local::Named { connection, channel: 1, request: 0, named: Box::new(named) };
        let request = match actor {
            0..PRODUCERS => self.write(actor, Session::new(process, connection, 1, 0), named),
            CONSUMER => self.consume(ConsumerKey { process, connection, channel: 1, number: connection }),
            _ if actor < CONSUMER => {
                let isolation = [Isolation::Visible, Isolation::Committed][actor - PRODUCERS];
                let from = Start::Offset(Offset(self.readers[actor - PRODUCERS].next));
                let max_bytes = self.rng.between(1, 400) as u32;
                let wait_ms = self.rng.below(300) as u32;
                let fetch = Fetch { max_bytes, wait_ms, isolation, ..Fetch::new(from) };
                Some(Local::Fetch { connection, channel: 1, request: 0, fetch })
            }
            _ if self.is_draining => None,
            _ => Some(named(self.counter.map_or(NamedRequest::Position("c".into()), |counter| {
                let expected = if counter == 0 { Expected::Absent } else { Expected::Offset(Offset(counter)) };
                NamedRequest::StorePosition {
                    name: "c".into(),
                    expected,
                    position: Some((Offset(counter + 1), "".into())),
                }
            }))),
        };
        let Some(request) = request else { return Vec::new() };
        let is_increment = actor == ACTORS - 1 && self.counter.is_some();
        self.attempts.push((actor, if is_increment { self.counter.unwrap_or(0) } else { self.current[actor].0 }));
        self.current[actor].1 = Some(now);
        vec![(QUEUE, request)]
    }

    fn consume(&mut self, key: ConsumerKey) -> Option<Local> {
        (self.consumer_at.replace(key.process) != Some(key.process)).then(|| {
            let reading = Reading {
                from: ReadFrom::Offset(Offset(self.readers[2].next)),
                unacked: 0,
                filter: None,
                subscriber: None,
            };
            let spec = ConsumerSpec { prefetch: 3, reading: Some(reading), ..ConsumerSpec::new(key) };
            Local::Consume { spec: Box::new(spec), cancel_on_failover: false }
        })
    }

    fn new_records(&mut self) -> Step {
        let timestamp = u64::from(self.ids) + self.rng.below(60);
        let records = (0..self.rng.between(1, 8)).map(|_| {
            self.ids += 1;
            Record { id: self.ids, key: self.rng.below(KEYS) as u8, is_tombstone: self.rng.below(4) == 0, timestamp }
        });
        Step::Write(records.collect())
    }

    fn write(&mut self, actor: usize, session: Session, named: impl Fn(NamedRequest) -> Local) -> Option<Local> {
        match self.writers[actor].step {
            Step::Idle if self.is_draining => return None,
            Step::Idle if actor == 0 => self.writers[actor].step = self.new_records(),
            Step::Idle => {
                self.writers[actor].transaction += 1;
                self.writers[actor].step = Step::Begin;
            }
            // As after a timeout, the transaction is aborted with a new epoch while its requests are under way.
            Step::Begin | Step::Write(_) if actor > 0 && self.rng.below(12) == 0 => {
                let writer = &mut self.writers[actor];
                writer.step = Step::End(Part::Abort);
                writer.epoch += 1;
                writer.sequence = 0;
                self.current[actor].0 += 1;
            }
            _ => {}
        }
        let Writer { ref step, epoch, sequence, transaction: number, .. } = self.writers[actor];
        let producer = actor as u64;
        let (records, part, sequence) = match step {
            Step::Idle | Step::Begin => {
                return Some(named(NamedRequest::Begin(TransactionId { producer, epoch, number })));
            }
            Step::Write(records) => (&records[..], Part::Data, sequence),
            Step::End(part) => (&[][..], *part, number),
        };
        let transaction = (actor > 0).then_some(Transactional { producer, epoch, part });
        let mut envelope = Envelope { transaction, ..Envelope::default() };
        envelope.annotations.sender.producer = Some(Producer::numbered(producer, epoch, sequence));
        Some(Local::Publish { session, messages: vec![(1, batch::encode(records, envelope))] })
    }

    fn on_written(&mut self, actor: usize, event: &ToChannel) {
        let step = std::mem::take(&mut self.writers[actor].step);
        let next = match (step, event) {
            (
                Step::Begin,
                ToChannel::Named { answer: NamedAnswer::Verdict(Verdict::New | Verdict::Repeated(_)), .. },
            ) => self.new_records(),
            (Step::Write(records), ToChannel::Confirmed(_, confirms)) if confirms[0].offset.is_some() => {
                let writer = &mut self.writers[actor];
                writer.sequence += records.len() as u64;
                writer.written.extend((confirms[0].offset.unwrap().0..).zip(records));
                match if actor == 0 { 0 } else { self.rng.below(5) } {
                    0 | 1 => {
                        self.committed.extend(std::mem::take(&mut writer.written));
                        if actor == 0 { Step::Idle } else { Step::End(Part::Commit) }
                    }
                    2 => Step::End(Part::Abort),
                    _ => self.new_records(),
                }
            }
            (Step::End(_), ToChannel::Confirmed(..)) => {
                self.aborted += usize::from(!std::mem::take(&mut self.writers[actor].written).is_empty());
                Step::Idle
            }
            (step, _) => return self.fail(format!("producer {actor} got {event:?} for {step:?}")),
        };
        self.writers[actor].step = next;
    }

    fn on_message(&mut self, reader: usize, first: Offset, message: &Message, aborted: &mut Vec<(u64, Offset)>) {
        let Reader { seen, aborting, .. } = &mut self.readers[reader];
        if let Some(Transactional { producer, part, .. }) = message.envelope.transaction() {
            aborting.extend(aborted.extract_if(.., |it| it.1 <= first).map(|it| it.0));
            match part {
                Part::Data if aborting.contains(&producer) => return,
                // Producers decide before they send their marker.
                Part::Data if !self.committed.contains_key(&(first.0 + u64::from(message.body[0]))) => {
                    return self.fail(format!("reader {reader} got the uncommitted batch {first}"));
                }
                Part::Data => {}
                _ if reader == 1 => drop(aborting.remove(&producer)),
                _ => return self.fail(format!("reader {reader} got the marker {first}")),
            }
        }
        let last = seen.last_key_value().map(|(offset, _)| *offset);
        seen.extend(batch::records(first, message));
        if last >= Some(first.0) {
            self.fail(format!("reader {reader} got {first} after {last:?}"));
        }
    }
}

impl crate::cluster::Clients for Clients {
    fn hear(&mut self, process: Process, connection: usize, event: ToChannel) -> Requests {
        let (actor, request) = self.attempts[connection];
        let id = connection as u64;
        match &event {
            ToChannel::Fetched { fetched, .. } if actor == ACTORS => self.probed = Some((**fetched).clone()),
            ToChannel::Named { answer: NamedAnswer::Bounds(bounds), .. } => {
                self.probed = Some(Fetched { bounds: *bounds, ..Fetched::default() });
            }
            ToChannel::Consuming { .. } => return Vec::new(),
            ToChannel::Read { messages, .. } => {
                for (offset, message) in messages {
                    self.on_message(2, *offset, message, &mut Vec::new());
                    self.readers[2].next = offset.0 + message.span();
                }
                let key = ConsumerKey { process, connection: id, channel: 1, number: id };
                let count = messages.len() as u32;
                return vec![(QUEUE, Local::Written(key, count)), (QUEUE, Local::Acknowledged(key, count))];
            }
            ToChannel::Named { answer, .. } if actor == ACTORS - 1 => {
                if *answer == NamedAnswer::Stored && !self.incremented.insert(request) {
                    self.fail(format!("the position was incremented twice from {request}"));
                }
                let NamedAnswer::Positions(found) = answer else {
                    self.counter = None;
                    return Vec::new();
                };
                self.counter = Some(found.first().map_or(0, |(_, position)| position.offset.0));
            }
            _ if request != self.current[actor].0 => {}
            ToChannel::Fetched { fetched, .. } => {
                let reader = actor - PRODUCERS;
                let mut aborted = fetched.aborted.clone();
                self.readers[reader].aborting.clear();
                fetched.messages.iter().for_each(|it| self.on_message(reader, it.offset, &it.message, &mut aborted));
                self.readers[reader].next = fetched.next.0;
                self.current[actor] = (request + 1, None);
            }
            _ => {
                self.on_written(actor, &event);
                self.current[actor] = (request + 1, None);
            }
        }
        if actor == ACTORS {
            Vec::new()
        } else {
            vec![(QUEUE, Local::ChannelClosed { session: Session::new(process, id, 1, 0) })]
        }
    }
}
