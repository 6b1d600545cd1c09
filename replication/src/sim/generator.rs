//! Derives random histories from seeds.

use warren_history::Rng;
use warren_types::{Durability, Lag};

use super::history::{Archiving, Fault, History, Merging, Plan};

/// The plans that a test draws its histories from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    Sync,
    Async,
    LastResort,
    Memory,
    LostTail,
    /// Any of the others, with an archive.
    Archived,
    /// Any of the others, with old messages that pin the log, and with merging.
    Merged,
}

pub(crate) fn generate(seed: u64, family: Family) -> History {
    // The seed is also the jitter, so this generator needs a different stream.
    let mut rng = Rng::new(!seed);
    let nodes = rng.between(if family == Family::Async { 2 } else { 3 }, 5);
    let min_in_sync = rng.between(1, nodes / 2 + 1) as u32;
    let (plan, min_in_sync) = match family {
        Family::Archived => return archived(seed),
        Family::Merged => return merged(seed),
        Family::Sync if rng.permille(250) => (Plan::Manual, min_in_sync),
        Family::Sync => (Plan::Sync, min_in_sync),
        Family::LastResort => (Plan::LastResort, min_in_sync),
        Family::Memory => (Plan::Memory, min_in_sync),
        Family::LostTail => (Plan::LostTail, nodes as u32),
        Family::Async => {
            let mut bound = |limit: u64| if rng.permille(500) { rng.between(1, limit) } else { u64::MAX };
            (Plan::Async(Lag { messages: bound(20), bytes: bound(3_000), micros: bound(300_000) }), 1)
        }
    };
    // In some histories leaders change often, and old messages arrive much later.
    let is_unstable = rng.permille(250);
    let mut history = History {
        jitter: seed,
        plan,
        nodes,
        min_in_sync,
        // One entry per message exposes other faults sooner.
        gathers: rng.permille(500),
        publishers: rng.between(1, 3),
        loss: rng.below(80),
        crashes: rng.below(4),
        false_elections: if is_unstable { rng.between(100, 700) } else { 20 },
        echoes: if is_unstable { rng.between(50, 400) } else { 20 },
        echo_delay: if is_unstable { rng.between(600, 3_000) } else { 600 },
        repeats_reports: is_unstable,
        // An unclean election may leave a single complete replica, and damage to that could not be repaired.
        flips_bits: family == Family::Sync && rng.permille(100),
        archiving: None,
        merging: None,
        duration: rng.between(2_000, 5_000),
        faults: Vec::new(),
    };
    let changes_durability = plan == Plan::Memory && rng.permille(500);
    let mut time = rng.between(50, 300);
    while time < history.duration {
        if plan == Plan::Manual && rng.permille(100) {
            history.faults.push((time, Fault::Synchronize(rng.permille(700))));
        }
        if changes_durability && rng.permille(150) {
            let durability = if rng.permille(500) { Durability::Fsync } else { Durability::Memory };
            history.faults.push((time, Fault::Durability(durability)));
        }
        history.faults.push((time, fault(plan, nodes, &mut rng)));
        time += rng.between(20, 250);
    }
    history
}

fn archived(seed: u64) -> History {
    use Family::{Async, LastResort, LostTail, Memory, Sync};
    let mut rng = Rng::new(!seed.rotate_left(32));
    let mut history = generate(seed, rng.one_of([Sync, Sync, Sync, Sync, Async, LastResort, Memory, LostTail]));
    history.archiving = Some(Archiving {
        local_bytes: rng.one_of([None, Some(0), Some(0), Some(1_000), Some(4_000)]),
        backlog: rng.one_of([0, 0, 0, 800]),
        thins_marks: rng.permille(500),
    });
    let changes_policy = rng.permille(300);
    for _ in 0..rng.below(4) {
        let fault = |begins: bool| if changes_policy { Fault::Archive(!begins) } else { Fault::BucketDown(begins) };
        let time = rng.below(history.duration);
        history.faults.extend([(time, fault(true)), (time + rng.between(50, 800), fault(false))]);
    }
    history.faults.sort_by_key(|(time, _)| *time);
    history
}

fn merged(seed: u64) -> History {
    use Family::{Archived, Async, LastResort, LostTail, Memory, Sync};
    let mut rng = Rng::new(!seed.rotate_left(16));
    let mut history = generate(seed, rng.one_of([Sync, Sync, Sync, Async, LastResort, Memory, LostTail, Archived]));
    history.merging = Some(Merging {
        kept_every: rng.one_of([15, 40, 1_000]),
        pauses: rng.one_of([0, 700, 950]),
        is_eager: rng.permille(600),
    });
    // Entries are merged only while all replicas are in sync, so the faults must leave calm periods.
    history.crashes = history.crashes.min(1);
    history.faults.iter_mut().for_each(|(time, _)| *time *= 2);
    history.duration *= 2;
    let mut time = rng.between(500, 1_500);
    while time < history.duration {
        history.faults.retain(|(at, _)| !(time..time + 800).contains(at));
        let restarts = (0..history.nodes as usize).map(Fault::Restart);
        let repairs = restarts.chain([Fault::Reconnect(0, 1), Fault::ReconnectCatalog, Fault::ResumeDisks]);
        history.faults.extend(repairs.map(|repair| (time, repair)));
        time += rng.between(1_500, 3_000);
    }
    history.faults.sort_by_key(|(time, _)| *time);
    history
}

fn fault(plan: Plan, nodes: u64, rng: &mut Rng) -> Fault {
    let node = rng.below(nodes) as usize;
    let other = rng.below(nodes) as usize;
    match rng.below(12) {
        0 | 1 if plan == Plan::Memory && rng.permille(300) => Fault::Stop(node),
        0 | 1 => Fault::Crash(node),
        2..=4 => Fault::Restart(node),
        5 if rng.permille(500) => Fault::Disconnect(node, other),
        5 => Fault::Block(node, other),
        6 | 7 => Fault::Reconnect(node, other),
        8 => Fault::CutFromCatalog(node),
        9 => Fault::ReconnectCatalog,
        10 => Fault::StallDisk(node),
        _ => Fault::ResumeDisks,
    }
}
