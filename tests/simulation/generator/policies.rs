//! Random policies.

use warren_history::Rng;
use warren_policy::{Clients, FailBack, Leaders, MinInSync, Mirror, Mode, PrimaryBackup, Replicas, Synchronization};
use warren_types::{Durability, Lag, NodeId};

use super::Family;
use crate::catalog::name;

/// A policy for a cluster of this many nodes.
pub(super) fn any(family: Family, nodes: u64, rng: &mut Rng) -> Mode {
    let min_in_sync = match rng.below(10) {
        0 => MinInSync::Count(1),
        1..4 => MinInSync::Majority,
        _ => MinInSync::Count(2),
    };
    let mut names: Vec<String> = (1..=nodes).map(|node| name(NodeId(node))).collect();
    names.rotate_left(rng.below(nodes) as usize);
    names.truncate(rng.between(2, 3) as usize);
    let leaders = rng.one_of([Leaders::Balanced, Leaders::ClientLocal, Leaders::First]);
    let synchronization = if rng.percent(30) { Synchronization::Manual } else { Synchronization::Automatic };
    let durability = if family == Family::Memory && rng.percent(75) { Durability::Memory } else { Durability::Fsync };
    let mirror = Mirror { min_in_sync, durability, leaders, synchronization, ..Mirror::default() };
    let mut mode = match rng.below(12) {
        0..5 => Mode::Mirror(Mirror { replicas: Replicas::Count(3), ..mirror }),
        5..7 => Mode::Mirror(Mirror { replicas: Replicas::Count(2), ..mirror }),
        7 => Mode::Mirror(Mirror { replicas: Replicas::All, ..mirror }),
        8..10 => Mode::Mirror(Mirror { replicas: Replicas::Nodes(names.clone()), ..mirror }),
        _ => Mode::PrimaryBackup(PrimaryBackup {
            nodes: names.clone(),
            min_in_sync,
            durability,
            fail_back: rng.one_of([FailBack::Auto, FailBack::Manual]),
            clients: Clients::Any,
            max_lag: None,
            synchronization,
            unclean_after: None,
            unclean_after_stop: None,
        }),
    };
    if family == Family::Unclean {
        loosen(&mut mode, names, rng);
    }
    mode
}

/// A policy that may follow the current one.
pub(super) fn next(current: &Mode, family: Family, nodes: u64, rng: &mut Rng) -> Mode {
    match current {
        // No queue moves, but backups may trail by more or by less.
        Mode::PrimaryBackup(current) if family == Family::Unclean && rng.percent(50) => {
            let max_lag = Some(any_lag(rng));
            let min_in_sync = MinInSync::Count(1);
            Mode::PrimaryBackup(PrimaryBackup { max_lag, min_in_sync, ..current.clone() })
        }
        _ => any(family, nodes, rng),
    }
}

/// Changes a policy so that it may lose messages: backups trail; or any replica may lead after
/// some time, or immediately when the last leader's node stops (§4.2, §6.3).
fn loosen(mode: &mut Mode, nodes: Vec<String>, rng: &mut Rng) {
    let unclean_after = rng.pick(&[None, None, Some(0), Some(500), Some(3_000)]).flatten();
    let always = rng.percent(30);
    if rng.percent(60) {
        *mode = Mode::PrimaryBackup(PrimaryBackup {
            nodes,
            min_in_sync: MinInSync::Count(1),
            durability: Durability::Fsync,
            fail_back: if rng.percent(50) { FailBack::Auto } else { FailBack::Manual },
            clients: Clients::Any,
            max_lag: rng.percent(80).then(|| any_lag(rng)),
            synchronization: if rng.percent(20) { Synchronization::Manual } else { Synchronization::Automatic },
            unclean_after,
            unclean_after_stop: if always { Some(0) } else { unclean_after },
        });
    } else if let Mode::Mirror(mirror) = mode {
        mirror.unclean_after = unclean_after;
        // Or then only a replica that has everything.
        mirror.unclean_after_stop = if always { Some(0) } else { unclean_after.filter(|_| rng.percent(70)) };
    }
}

fn any_lag(rng: &mut Rng) -> Lag {
    Lag {
        messages: rng.pick(&[1, 5, 20, u64::MAX]).unwrap_or(1),
        bytes: rng.pick(&[300, 3_000, u64::MAX]).unwrap_or(300),
        micros: rng.pick(&[10_000, 100_000, 1_000_000]).unwrap_or(10_000),
    }
}
