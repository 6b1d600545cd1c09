//! A simulated cluster with replicas of one queue, in one thread. The network loses, doubles,
//! delays and reorders messages. Nodes crash before any action, and disks lose unsynced writes or
//! are replaced. The catalog answers late or never, and elections happen on false suspicion. The
//! seed determines everything.

mod clients;
mod driver;
mod faults;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::QUEUE;
use super::catalog::Catalog;
use super::disk::Disk;
use super::oracle::{Allowed, Oracle};
use super::publisher::Publisher;
use super::rng::Rng;
use crate::message::{MirrorMessage, SettleReason};
use crate::replica::Replica;
use crate::settings::Settings;
use crate::step::{Event, Proposal};
use crate::types::{Assignment, Damage, Epoch, Index, Lag, LogEnd, Member, Moment, NodeId, Offset, Process, Session};

const MILLI: u64 = 1_000;
/// How many reports to each node are kept, in order to be delivered again.
const REPORTS: usize = 20;

/// Limits so small that everything happens within seconds.
fn settings(seed: u64) -> Settings {
    Settings {
        window_bytes: 600,
        catch_up_bytes: 300,
        catch_up_percent: 200,
        tail_bytes: 300,
        batch_bytes: 200,
        read_bytes: 200,
        entry_bytes: 400,
        gather_delay: 5_000,
        // Half of the runs gather proposals, as real nodes do. In the others each message is an
        // entry, which shows other faults sooner.
        gather_bytes: if seed % 2 == 1 { 200 } else { 0 },
        mirror_timeout: 300 * MILLI,
        link_timeout: 100 * MILLI,
        disk_stall_timeout: 400 * MILLI,
        proposal_retry: 40 * MILLI,
        resend: 60 * MILLI,
        catch_up_timeout: 500 * MILLI,
        checkpoint_bytes: 1500,
        checkpoint_entries: 10,
        compaction_bytes: 500,
    }
}

struct Node {
    process: Process,
    /// `None` while it is down.
    replica: Option<Replica>,
    disk: Disk,
    /// How many states of the catalog it has applied.
    applied: usize,
    syncing: bool,
    stalled: bool,
    cut_from_catalog: bool,
}

enum What {
    Tick(usize),
    /// With the process, since a crash ends the syncs in progress.
    Sync(Process),
    Deliver {
        to: usize,
        from: Process,
        message: MirrorMessage,
    },
    Link {
        at: usize,
        event: Event,
    },
    Read {
        at: Process,
        event: Event,
        first: Index,
        most: u64,
    },
    Catalog(usize),
    ProposeIsr {
        by: Process,
        from: Arc<Assignment>,
        isr: BTreeSet<Member>,
        trailing: BTreeSet<Member>,
    },
    Offer {
        by: Process,
        to: Arc<Assignment>,
        end: LogEnd,
    },
    Damaged {
        by: Process,
        damage: Option<Damage>,
    },
    Elect {
        unwilling: Option<NodeId>,
    },
    Contest {
        by: Process,
        from: Arc<Assignment>,
    },
    /// An operator allows all new copies.
    Synchronize,
    Publish(usize),
    Send {
        to: Process,
        epoch: Epoch,
        proposal: Proposal,
    },
    Answer {
        epoch: Epoch,
        session: Session,
        confirmed: Vec<u64>,
        again: Option<u64>,
    },
    Consume,
    Fault,
}

/// Counts what happened in a run, to check that the simulation exercises the protocol.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    pub(super) epochs: u64,
    pub(super) crashes: u64,
    pub(super) installs: u64,
    pub(super) truncations: u64,
    pub(super) committed: u64,
    pub(super) confirmed: u64,
    pub(super) repeated: u64,
    pub(super) isr_changes: u64,
    pub(super) unclean: u64,
    pub(super) lost: u64,
    pub(super) aside: u64,
    /// The entries that were compacted, and the compacted entries that were sent.
    pub(super) compacted: u64,
    pub(super) fed_compacted: u64,
    /// The bits that flipped on disks, and the entries that other replicas gave back.
    pub(super) flipped: u64,
    pub(super) put_back: u64,
    /// The contests that were won, and the conflicts by their outcome (§5.2).
    pub(super) contests: u64,
    pub(super) kept: u64,
    pub(super) overruled: u64,
}

/// What may go wrong under the queue's plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rules {
    /// Nothing: a confirm needs every in-sync member.
    Sync,
    /// A confirm needs the leader, and no member may trail too far.
    Async,
    /// As `Sync`, but any replica may lead as a last resort.
    LastResort,
    /// A confirm means that all in-sync members have received the message. In some runs the plan
    /// changes between memory and disk.
    Memory,
    /// A confirm needs every replica, and one disk at a time silently loses the end of its log, or all of it.
    LostTail,
}

pub(super) struct World {
    rng: Rng,
    now: u64,
    ordinal: u64,
    agenda: BTreeMap<(u64, u64), What>,
    nodes: Vec<Node>,
    blocked: BTreeSet<(usize, usize)>,
    catalog: Catalog,
    publishers: Vec<Publisher>,
    /// When each publisher's last message arrives. Its messages to a leader stay in order.
    sent_until: Vec<u64>,
    oracle: Oracle,
    settings: Settings,
    faults: bool,
    /// By epoch: what the election of an unclean leader may lose.
    unclean: BTreeMap<Epoch, Allowed>,
    /// How often messages are lost and nodes crash in this run (permille).
    loss: u64,
    crash: u64,
    /// How often the controller elects without a reason (permille of its checks).
    whim: u64,
    /// How often a message arrives a second time (permille), and how much later at most (ms).
    echo: (u64, u64),
    /// Whether bits flip on disks.
    rots: bool,
    /// Whether disks lose synced entries, and the node whose disk has lost some and not received them again.
    loses_tails: bool,
    shortened: Option<usize>,
    /// Whether the plan asks for memory at first, and whether it changes between memory and disk.
    memory: bool,
    wavers: bool,
    /// In a restless world: the latest reports to each node. They are delivered again when that
    /// node leads again.
    reports: Vec<VecDeque<(Process, MirrorMessage)>>,
    pub(super) tally: Tally,
    trace: bool,
}

type Verdict = Result<(), String>;

impl World {
    pub(super) fn new(seed: u64, rules: Rules, trace: bool) -> Self {
        let mut rng = Rng::new(seed);
        let count = rng.between(if rules == Rules::Async { 2 } else { 3 }, 5);
        let min_in_sync = rng.between(1, count / 2 + 1) as u32;
        let catalog = match rules {
            // This depends on the seed alone, so the random history of the seed does not change.
            Rules::Sync if seed % 4 == 1 => Catalog::new(count, min_in_sync).manual(),
            Rules::Sync => Catalog::new(count, min_in_sync),
            Rules::LostTail => Catalog::new(count, count as u32),
            Rules::LastResort => Catalog::new(count, min_in_sync).losing(None, true),
            Rules::Memory => Catalog::new(count, min_in_sync).received(),
            Rules::Async => {
                let mut bound = |most: u64| if rng.permille(500) { rng.between(1, most) } else { u64::MAX };
                let max_lag = Lag { messages: bound(20), bytes: bound(3_000), micros: bound(300 * MILLI) };
                Catalog::new(count, 1).losing(Some(max_lag), false)
            }
        };
        // In some worlds leaders change often, and old messages arrive much later.
        let restless = rng.permille(250);
        let settings = settings(seed);
        let nodes = catalog.registered.iter().map(|process| Node {
            process: *process,
            replica: Some(Replica::new(*process, crate::recovery::Recovery::empty(QUEUE), settings.clone())),
            disk: Disk::default(),
            applied: 0,
            syncing: false,
            stalled: false,
            cut_from_catalog: false,
        });
        let publishers: Vec<_> = (0..rng.between(1, 3)).map(Publisher::new).collect();
        let mut world = Self {
            now: 1_000 * MILLI,
            ordinal: 0,
            agenda: BTreeMap::new(),
            nodes: nodes.collect(),
            blocked: BTreeSet::new(),
            catalog,
            sent_until: vec![0; publishers.len()],
            publishers,
            oracle: Oracle::default(),
            settings: settings.clone(),
            unclean: BTreeMap::new(),
            faults: true,
            loss: rng.below(80),
            crash: rng.below(4),
            whim: if restless { rng.between(100, 700) } else { 20 },
            reports: if restless { vec![VecDeque::new(); count as usize] } else { Vec::new() },
            // This depends on the seed alone, so the histories of other seeds do not change. An
            // unclean election may leave a single complete copy, and damage to that could not be
            // repaired.
            rots: rules == Rules::Sync && seed % 10 == 4,
            loses_tails: rules == Rules::LostTail,
            shortened: None,
            memory: rules == Rules::Memory,
            wavers: rules == Rules::Memory && seed % 2 == 1,
            echo: if restless { (rng.between(50, 400), rng.between(600, 3_000)) } else { (20, 600) },
            tally: Tally::default(),
            trace,
            rng,
        };
        for node in 0..world.nodes.len() {
            world.later(0, 20, What::Tick(node));
            world.later(0, 20, What::Catalog(node));
        }
        for publisher in 0..world.publishers.len() {
            world.later(0, 50, What::Publish(publisher));
        }
        world.later(50, 100, What::Elect { unwilling: None });
        world.later(5, 50, What::Consume);
        world.later(50, 300, What::Fault);
        world
    }

    /// Runs with faults for a while, then without. After that everything must recover.
    pub(super) fn run(&mut self) -> Verdict {
        let calm = self.now + self.rng.between(2_000, 5_000) * MILLI;
        self.run_until(calm, |_| false)?;
        self.heal()?;
        let end = self.now + 15_000 * MILLI;
        if self.run_until(end, Self::has_converged)? { Ok(()) } else { Err(self.why_not_converged()) }
    }

    fn run_until(&mut self, end: u64, done: impl Fn(&Self) -> bool) -> Result<bool, String> {
        while let Some(next) = self.agenda.first_entry() {
            if next.key().0 > end {
                return Ok(false);
            }
            let ((at, _), what) = next.remove_entry();
            self.now = at;
            self.happen(what)?;
            if done(self) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn later(&mut self, low: u64, high: u64, what: What) {
        let at = self.now + self.rng.between(low * MILLI, high * MILLI);
        self.ordinal += 1;
        self.agenda.insert((at, self.ordinal), what);
    }

    fn log(&self, text: impl FnOnce() -> String) {
        if self.trace {
            eprintln!("{:>9} {}", self.now, text());
        }
    }

    fn happen(&mut self, what: What) -> Verdict {
        match what {
            What::Tick(node) => {
                self.later(15, 25, What::Tick(node));
                self.step(node, Event::Tick)?;
                self.step(node, Event::Idle)?;
                self.seal(node)
            }
            What::Sync(process) => self.sync(process),
            What::Synchronize => {
                self.catalog.synchronize(true);
                Ok(())
            }
            What::Deliver { to, from, message } => {
                self.log(|| format!("{} <- {} {}", to, from.node, brief(&message)));
                self.step(to, Event::Mirror { from, message })
            }
            What::Link { at, event } => {
                // A driver reports the events of a link in order, so an outdated one is dropped.
                let stale = match &event {
                    Event::LinkDown(node) => self.nodes[node.0 as usize].replica.is_some(),
                    _ => false,
                };
                if stale { Ok(()) } else { self.step(at, event) }
            }
            What::Read { at, event, first, most } => {
                let node = at.node.0 as usize;
                if self.nodes[node].process != at {
                    return Ok(());
                }
                let found = self.nodes[node].disk.read(first, most);
                let event = match event {
                    Event::LogRead { reader, first, .. } => Event::LogRead { reader, first, entries: found },
                    other => other,
                };
                self.step(node, event)
            }
            What::Catalog(node) => {
                self.later(2, 30, What::Catalog(node));
                if !self.nodes[node].cut_from_catalog && self.nodes[node].replica.is_some() {
                    let news = self.catalog.history.len() - self.nodes[node].applied;
                    for _ in 0..self.rng.below(news as u64 + 1) {
                        self.apply_catalog(node)?;
                    }
                }
                Ok(())
            }
            What::ProposeIsr { by, from, isr, trailing } => {
                let before = Arc::clone(self.catalog.now());
                self.catalog.propose(by, &from, (isr, trailing));
                let now = self.catalog.now();
                if before.isr != now.isr || before.trailing != now.trailing {
                    self.tally.isr_changes += 1;
                }
                self.log(|| format!("catalog {:?}", self.catalog.now()));
                Ok(())
            }
            What::Offer { by, to, end } => {
                self.catalog.offer(by, &to, end);
                self.log(|| format!("catalog {:?}", self.catalog.now()));
                Ok(())
            }
            What::Damaged { by, damage } => {
                self.catalog.damaged(by, damage);
                self.log(|| format!("catalog {:?}", self.catalog.now()));
                Ok(())
            }
            What::Elect { unwilling } => self.elect(unwilling),
            What::Contest { by, from } => {
                let now = self.catalog.now();
                if (now.epoch, now.version) == (from.epoch, from.version) {
                    self.catalog.elect(&[by].into(), &BTreeSet::new(), None);
                    self.tally.contests += 1;
                    self.log(|| format!("contested {:?}", self.catalog.now()));
                }
                Ok(())
            }
            What::Publish(publisher) => self.publish(publisher),
            What::Send { to, epoch, proposal } => self.receive(to, epoch, proposal),
            What::Answer { epoch, session, confirmed, again } => self.answer(epoch, session, &confirmed, again),
            What::Consume => self.consume(),
            What::Fault => self.fault(),
        }
    }

    fn live(&self) -> BTreeSet<Process> {
        self.nodes.iter().filter(|node| node.replica.is_some()).map(|node| node.process).collect()
    }

    /// The controller holds an election if the leader is gone or seems to be.
    fn elect(&mut self, unwilling: Option<NodeId>) -> Verdict {
        let live = self.live();
        let now = self.catalog.now().clone();
        let gone = now.leader.is_none_or(|leader| !live.contains(&leader));
        let whim = self.faults && self.rng.permille(self.whim);
        if unwilling.is_none() {
            self.later(50, 150, What::Elect { unwilling: None });
        }
        // A resignation counts only while the same node leads.
        if gone || whim || (unwilling.is_some() && now.leader.map(|leader| leader.node) == unwilling) {
            let mut seen = live.clone();
            if self.faults {
                // Some live nodes are falsely suspected.
                let rng = &mut self.rng;
                seen.retain(|_| !rng.permille(150));
            }
            let nodes = self.catalog.registered.iter().filter(|process| !seen.contains(process));
            let dead = nodes.map(|process| process.node).collect();
            self.catalog.elect(&seen, &dead, unwilling);
            // Elects immediately if all candidates have made an offer, and otherwise only sometimes.
            let now = self.catalog.now();
            let asked = seen.iter().filter(|process| now.last_resort || now.trailing.contains(&process.member()));
            let answered = asked.clone().filter(|process| now.offers.contains_key(process)).count();
            let all = answered == asked.count();
            let max_lag = now.max_lag;
            if answered > 0
                && (all || self.rng.permille(200))
                && let Some(end) = self.catalog.elect_unclean(&seen)
            {
                let allowed = Allowed { max_lag, kept: end.kept };
                self.unclean.insert(self.catalog.now().epoch, allowed);
            }
            self.log(|| format!("elected {:?}", self.catalog.now()));
        }
        Ok(())
    }

    pub(super) fn tally(&self) -> Tally {
        Tally { committed: self.oracle.head().0, ..self.tally }
    }
}

fn brief(message: &MirrorMessage) -> String {
    match message {
        MirrorMessage::Append { epoch, prev, commit, entries, .. } => {
            format!("append epoch {epoch} prev {}/{} commit {commit} entries {}", prev.epoch, prev.index, entries.len())
        }
        MirrorMessage::Install { epoch, checkpoint, anew, .. } => {
            format!("install epoch {epoch}, {} bytes, {anew:?}", checkpoint.len())
        }
        other => format!("{other:?}"),
    }
}
