//! Random histories of three nodes that follow one compacted log, with takeovers, crashes and interrupted sweeps.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use warren_message::Message;

use super::*;

const NODES: usize = 3;
const TOPICS: [&str; 3] = ["a", "a/b", "$c"];

struct Entry {
    time: u64,
    message: Message,
    /// As the engine reads them.
    key: Vec<u8>,
    is_tombstone: bool,
}

#[derive(Default)]
struct Node {
    boot: u64,
    state: State,
    next: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Waiting,
    Admitted,
    Closed { publishes_will: bool },
    Crashed,
}

struct Client {
    node: usize,
    opened: Opened,
    phase: Phase,
    was_admitted: bool,
    /// The sweeper has ended it without its owner.
    was_swept: bool,
    is_will_published: bool,
}

struct World {
    random: StdRng,
    now: u64,
    log: BTreeMap<u64, Entry>,
    end: u64,
    nodes: [Node; NODES],
    /// The sweeper's node, and the end of the log after its last write.
    sweeper: (usize, u64),
    /// By epoch, which is also the number in the connection's ID.
    clients: BTreeMap<u64, (Id, Client)>,
    /// The epoch of the last connection that has used each session's queue.
    queues: BTreeMap<Box<str>, u64>,
    /// The payload and expiry of each topic.
    retained: BTreeMap<&'static str, (Vec<u8>, u64)>,
}

impl World {
    fn append(&mut self, records: impl IntoIterator<Item = Record>) {
        for record in records {
            let message = record.encode(Lineage(7), None);
            assert_eq!(Record::decode(&message), Some((Lineage(7), record)));
            let mut read = None;
            warren_convert::CODEC
                .visit_keys(&message, &mut |_, key, is_tombstone| read = Some((key.unwrap().to_vec(), is_tombstone)))
                .unwrap();
            let (key, is_tombstone) = read.unwrap();
            self.log.insert(self.end, Entry { time: self.now, message, key, is_tombstone });
            self.end += 1;
        }
    }

    fn any_node(&mut self) -> usize {
        self.random.random_range(0..NODES)
    }

    fn connect(&mut self) {
        let node = self.any_node();
        let random = &mut self.random;
        let client_id = ["x", "y"][random.random_range(0..2)];
        let user = if random.random_bool(0.8) { "ann" } else { "bob" };
        let expiry = [0, 5, u32::MAX][random.random_range(0..3)];
        let delay = [None, Some(0), Some(3)][random.random_range(0..3)];
        let opened = Opened { clean_start: random.random_bool(0.2), ..opened(client_id, user, expiry, delay) };
        let id = Id { owner: owner(node, self.nodes[node].boot), number: self.end };
        self.append([Record::Opened(id, opened.clone())]);
        let client = Client {
            node,
            opened,
            phase: Phase::Waiting,
            was_admitted: false,
            was_swept: false,
            is_will_published: false,
        };
        self.clients.insert(id.number, (id, client));
    }

    fn open(&self) -> Vec<u64> {
        let is_open = |client: &Client| matches!(client.phase, Phase::Waiting | Phase::Admitted);
        self.clients.iter().filter(|(_, (_, client))| is_open(client)).map(|(epoch, _)| *epoch).collect()
    }

    fn close(&mut self, epoch: u64, publishes_will: bool) {
        let (id, client) = self.clients.get_mut(&epoch).unwrap();
        client.phase = Phase::Closed { publishes_will };
        let record =
            Record::Ended(*id, Ended { publishes_will, session_expiry: client.opened.session_expiry, unsent: None });
        self.append([record]);
    }

    fn crash(&mut self) {
        let node = self.any_node();
        for epoch in self.open() {
            let (_, client) = self.clients.get_mut(&epoch).unwrap();
            if client.node == node {
                client.phase = Phase::Crashed;
            }
        }
        self.nodes[node] = Node { boot: self.nodes[node].boot + 1, ..Node::default() };
        self.sweeper = (self.any_node(), self.end);
    }

    fn follow(&mut self, node: usize, count: usize) {
        let Node { state, next, .. } = &mut self.nodes[node];
        for (offset, entry) in self.log.range(*next..).take(count) {
            state.apply(*offset, entry.time, Record::decode(&entry.message).unwrap().1);
            *next = offset + 1;
        }
        if self.log.range(*next..).next().is_none() {
            *next = self.end;
        }
        for epoch in self.open() {
            let (id, client) = &self.clients[&epoch];
            if client.node != node || epoch >= self.nodes[node].next {
                continue;
            }
            match self.nodes[node].state.sessions.standing(*id) {
                Some(Standing::Admitted { epoch: granted, .. }) if client.phase == Phase::Waiting => {
                    assert_eq!(granted, epoch);
                    self.admit(epoch);
                }
                Some(Standing::Evicted(_)) | None => self.close(epoch, true),
                Some(_) => {}
            }
        }
    }

    fn admit(&mut self, epoch: u64) {
        let Client { opened, was_swept, .. } = &self.clients[&epoch].1;
        let opened = opened.clone();
        let was_swept = *was_swept;
        let mut earlier = self.clients.range(..epoch).filter(|(_, (_, it))| it.opened.client_id == opened.client_id);
        for (_, (_, other)) in earlier.clone() {
            assert!(other.phase != Phase::Admitted || other.was_swept, "two connections have one client ID");
            let is_abnormal = matches!(other.phase, Phase::Crashed | Phase::Closed { publishes_will: true });
            let is_due = is_abnormal && other.opened.will.as_ref().is_some_and(|will| will.delay == 0);
            assert!(!is_due || other.is_will_published, "an old will could follow the new connection's messages");
        }
        // A node that the sweeper has given up on is fenced by the queue.
        if !was_swept {
            let user_of_queue = self.queues.get(&opened.client_id).map(|last| &self.clients[last].1.opened.user);
            assert!(
                user_of_queue.is_none_or(|user| *user == opened.user && !opened.clean_start),
                "a session was inherited"
            );
            if let Some((_, (_, previous))) = earlier.next_back()
                && previous.was_admitted
                && (previous.opened.session_expiry, &previous.opened.user, false)
                    == (u32::MAX, &opened.user, opened.clean_start)
            {
                assert!(user_of_queue.is_some(), "a session was lost");
            }
            self.queues.insert(opened.client_id, epoch);
        }
        let (_, client) = self.clients.get_mut(&epoch).unwrap();
        client.phase = Phase::Admitted;
        client.was_admitted = !was_swept;
    }

    /// Does the due work, each part with a probability. Returns whether there was any.
    fn sweep(&mut self, success: f64) -> bool {
        let node = &self.nodes[self.sweeper.0];
        if node.next < self.sweeper.1 {
            return true;
        }
        let is_live = |it: Owner| self.nodes[it.process.node.0 as usize].boot == it.process.boot.0;
        let dead: Vec<Owner> = node.state.sessions.owners().map(|(it, _)| it).filter(|it| !is_live(*it)).collect();
        let mut records = node.state.sessions.sweep_owners(&dead, self.now);
        records.extend(node.state.garbage(self.now));
        let steps: Vec<Step> = node.state.sessions.steps(self.now, &|_| false, &is_live).collect();
        let has_work = !records.is_empty() || !steps.is_empty();
        for step in steps {
            if let Some(will) = step.will {
                let (_, client) = self.clients.get_mut(&will.epoch).unwrap();
                assert!(
                    client.was_swept || matches!(client.phase, Phase::Closed { publishes_will: true }),
                    "a false will"
                );
                client.is_will_published = true;
            }
            if !self.random.random_bool(success) {
                continue;
            }
            if step.ends_session {
                self.queues.remove(&*step.client_id);
            }
            let written = step.records.into_iter().take_while(|_| self.random.random_bool(success));
            records.extend(written);
        }
        for record in &records {
            if let Record::Swept(id, _) = record {
                self.clients.get_mut(&id.number).unwrap().1.was_swept = true;
            }
        }
        self.append(records);
        self.sweeper.1 = self.end;
        has_work
    }

    fn retain(&mut self) {
        let topic = TOPICS[self.random.random_range(0..TOPICS.len())];
        let payload = if self.random.random_bool(0.2) { Vec::new() } else { self.end.to_string().into_bytes() };
        let expiry = self.random.random_bool(0.4).then_some(Expiry { seconds: 4, since: self.now });
        self.append(Record::retain(
            &Publication { topic, payload: &payload, expiry, ..Publication::default() },
            id(self.end),
        ));
        self.retained.insert(topic, (payload, expiry.map_or(u64::MAX, |_| self.now + 4_000)));
    }

    /// Removes superseded records, and tombstones that all nodes have read and whose key has no other record.
    fn compact(&mut self, share: f64) {
        let newest: BTreeMap<Vec<u8>, u64> =
            self.log.iter().map(|(offset, entry)| (entry.key.clone(), *offset)).collect();
        let read = self.nodes.iter().map(|node| node.next).min().unwrap();
        let mut kept = BTreeSet::new();
        // The sweeper deletes a replaced expiring message long before the tombstone of its topic expires.
        let has_garbage = self.nodes.iter().any(|node| node.state.garbage(0).next().is_some());
        self.log.retain(|offset, entry| {
            let has_expired = entry.is_tombstone && *offset < read && !kept.contains(&entry.key) && !has_garbage;
            let stays = !((newest[&entry.key] > *offset || has_expired) && self.random.random_bool(share));
            kept.extend(stays.then(|| entry.key.clone()));
            stays
        });
    }

    /// Checks that every node that has read the whole log agrees with a replay, and with the last retained values.
    fn compare(&mut self) {
        while self.nodes.iter().any(|node| node.next < self.end) {
            (0..NODES).for_each(|node| self.follow(node, usize::MAX));
        }
        let mut replayed = State::default();
        for (offset, entry) in &self.log {
            replayed.apply(*offset, entry.time, Record::decode(&entry.message).unwrap().1);
        }
        let sessions = |state: &State| {
            let describe = |(id, _): &(Id, Client)| match state.sessions.standing(*id) {
                Some(Standing::Admitted { epoch, .. }) => {
                    Some(Standing::Admitted { epoch, resumes: false, unsent: None, has_same_queue: false })
                }
                other => other,
            };
            let standings: Vec<_> = self.clients.values().map(describe).collect();
            (standings, steps(state, u64::MAX), state.sessions.owners().collect::<Vec<_>>(), state.retained.bytes())
        };
        for state in self.nodes.iter().map(|node| &node.state).chain([&replayed]) {
            assert_eq!(sessions(state), sessions(&replayed));
            for topic in TOPICS {
                let expected =
                    self.retained.get(topic).filter(|(payload, until)| !payload.is_empty() && self.now < *until);
                let found = state.retained.get(topic, self.now).map(|it| it.publication().payload.to_vec());
                assert_eq!(found.as_ref(), expected.map(|(payload, _)| payload), "{topic}");
            }
        }
    }

    fn step(&mut self) {
        match self.random.random_range(0..100) {
            0..10 => self.connect(),
            10..15 => {
                if let Some(epoch) = self.open().first().copied() {
                    let publishes_will = self.random.random_bool(0.5);
                    self.close(epoch, publishes_will);
                }
            }
            15..17 => self.crash(),
            17..22 => self.retain(),
            22..27 => self.compact(0.7),
            27..33 => self.now += self.random.random_range(0..6_000),
            33..35 => self.compare(),
            35..55 => _ = self.sweep(0.9),
            _ => {
                let node = self.any_node();
                let count = self.random.random_range(1..12);
                self.follow(node, count);
            }
        }
    }

    /// After all clients have left, only sessions and retained messages without an expiry may remain.
    fn finish(&mut self) {
        self.open().into_iter().for_each(|epoch| self.close(epoch, true));
        for round in 0.. {
            assert!(round < 1_000, "the sweeper does not finish");
            self.now += 60_000;
            self.compare();
            if !self.sweep(1.0) {
                break;
            }
        }
        self.compact(1.0);
        self.compare();
        let state = &self.nodes[0].state;
        assert!(state.sessions.iter().all(|it| it.session_expiry() == u32::MAX && it.will().is_none()));
        assert!(self.queues.keys().all(|client_id| state.sessions.get(client_id).is_some()), "a queue was left behind");
        assert!(self.log.len() <= 3 * state.sessions.len() + state.retained.len(), "records were left behind");
        for (epoch, (_, client)) in &self.clients {
            let is_resumed =
                self.clients.range(epoch + 1..).any(|(_, (_, it))| it.opened.client_id == client.opened.client_id);
            let is_due = client.opened.will.as_ref().is_some_and(|will| will.delay == 0 || !is_resumed);
            assert!(
                !is_due || client.phase == Phase::Closed { publishes_will: false } || client.is_will_published,
                "a missing will"
            );
        }
    }
}

#[test]
fn takeovers_crashes_and_compaction_keep_every_node_consistent() {
    let number = |name| std::env::var(name).ok().and_then(|value| value.parse::<u64>().ok());
    let seeds = number("WARREN_SEED").map_or(0..number("WARREN_SEEDS").unwrap_or(150), |seed| seed..seed + 1);
    let mut admitted = 0;
    let mut wills = 0;
    for seed in seeds {
        println!("seed {seed}");
        let (log, nodes, sweeper, clients, queues, retained) = Default::default();
        let mut world = World {
            random: StdRng::seed_from_u64(seed),
            now: 0,
            log,
            end: 0,
            nodes,
            sweeper,
            clients,
            queues,
            retained,
        };
        (0..400).for_each(|_| world.step());
        world.finish();
        admitted += world.clients.values().filter(|(_, client)| client.was_admitted).count();
        wills += world.clients.values().filter(|(_, client)| client.is_will_published).count();
    }
    assert!(admitted > 0 && wills > 0);
}
