//! The steps of a plan: the nodes that each applies to, and its description.

use std::time::Duration;

use serde::Deserialize;
use warren_config::Period;
use warren_types::plural;

use super::{Roles, Who};

/// A step of a drill; the file names it with `do`.
#[allow(missing_docs, reason = "each variant documents its fields")]
#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case", rename_all_fields = "kebab-case", deny_unknown_fields)]
pub enum Step {
    /// `kill -9`.
    Kill { nodes: Who },
    /// Stops them with SIGTERM, and waits until they have ended.
    Stop { nodes: Who },
    /// Starts them again.
    Start { nodes: Who },
    /// SIGSTOP: a frozen process keeps its connections, but does not answer.
    Freeze { nodes: Who },
    /// SIGCONT.
    Thaw { nodes: Who },
    /// Deletes the data of a node that is down, as if its disk had been replaced.
    Wipe { nodes: Who },
    /// Cuts the end off the write-ahead log of a node that is down, as a torn write does.
    Tear { nodes: Who },
    /// Fills the disk.
    Fill { nodes: Who },
    /// Frees the disk again.
    Free { nodes: Who },
    /// Drops packets from one to the other, and back unless `one-way`.
    Cut {
        from: Who,
        to: Who,
        #[serde(default)]
        one_way: bool,
    },
    /// Ends all faults of the network.
    Heal {},
    /// Cuts and heals the network this many times.
    Flap { from: Who, to: Who, times: u32, every: Period },
    /// Delays packets to these nodes, and drops some.
    Slow {
        nodes: Who,
        delay: Period,
        #[serde(default)]
        loss_percent: u32,
    },
    /// Drops some packets to these nodes.
    Lose { nodes: Who, percent: u32 },
    /// Moves leaders away from these nodes, and gives them no new ones.
    Drain { nodes: Who },
    /// Lets these nodes lead again.
    Undrain { nodes: Who },
    /// Spreads leaders evenly. With `replicas`, it moves replicas too and waits for the end.
    Rebalance {
        #[serde(default)]
        replicas: bool,
    },
    /// Adds nodes until there are this many.
    Grow { to: usize },
    /// Decommissions the last nodes until this many are left.
    Shrink { to: usize },
    /// Fails the drill unless the replicas and the leaders of every node are this close to the mean.
    Balanced { within_percent: u32 },
    /// Sets the wall clock this many seconds ahead of the true time; behind it if negative.
    Jump { nodes: Who, seconds: i64 },
    /// Restarts one node after the other, waiting each time until all replicas are in sync.
    Roll {},
    /// Makes a mirror the leader of the drill's queue.
    HandOver { to: Who },
    /// Makes a node the primary of the queue's primary-backup policy.
    Switchover { to: Who },
    /// Makes the standby site active.
    TakeOver {},
    /// Makes the drill's site active again.
    GiveBack {},
    /// Reports the nodes that fail and return, while an operator causes the faults.
    Watch { time: Period },
    /// Publishes this many messages, as fast as possible.
    Publish { messages: u64 },
    /// Waits while the load continues.
    Wait { time: Period },
    /// Waits until all replicas are in sync.
    InSync {},
}

impl Step {
    /// The nodes that the step applies to.
    pub(super) fn nodes(&self) -> Vec<&Who> {
        match self {
            Self::Cut { from, to, .. } | Self::Flap { from, to, .. } => vec![from, to],
            Self::Kill { nodes }
            | Self::Stop { nodes }
            | Self::Start { nodes }
            | Self::Freeze { nodes }
            | Self::Thaw { nodes }
            | Self::Wipe { nodes }
            | Self::Tear { nodes }
            | Self::Fill { nodes }
            | Self::Free { nodes }
            | Self::Drain { nodes }
            | Self::Undrain { nodes }
            | Self::Slow { nodes, .. }
            | Self::Lose { nodes, .. }
            | Self::Jump { nodes, .. } => vec![nodes],
            Self::HandOver { to } | Self::Switchover { to } => vec![to],
            Self::Roll {} | Self::TakeOver {} | Self::GiveBack {} | Self::Watch { .. } => vec![&Who::All],
            Self::Rebalance { .. }
            | Self::Grow { .. }
            | Self::Shrink { .. }
            | Self::Balanced { .. }
            | Self::Heal {}
            | Self::Publish { .. }
            | Self::Wait { .. }
            | Self::InSync {} => Vec::new(),
        }
    }

    /// Those of [`Self::nodes`] whose clients are affected.
    pub(super) fn affected_nodes(&self) -> Vec<&Who> {
        match self {
            // Only the node that is cut off from all others. If just a pair is cut, both are
            // affected (see below).
            Self::Cut { from, to: Who::Mirrors | Who::All, .. }
            | Self::Flap { from, to: Who::Mirrors | Who::All, .. } => {
                vec![from]
            }
            // Clients of a drained node stay connected, and no client depends on its node's clock.
            Self::Drain { .. }
            | Self::Undrain { .. }
            | Self::HandOver { .. }
            | Self::Switchover { .. }
            | Self::Start { .. }
            | Self::Thaw { .. }
            | Self::Free { .. }
            | Self::Slow { .. }
            | Self::Lose { .. }
            | Self::Jump { .. } => Vec::new(),
            _ => self.nodes(),
        }
    }

    /// Describes the step, with the nodes' names.
    #[must_use]
    pub fn describe(&self, roles: &Roles) -> String {
        let names = |who: &Who| roles.of(*who).join(" and ");
        let time = |period: &Period| seconds(period.get());
        match self {
            Self::Kill { nodes } => format!("kill -9 {}", names(nodes)),
            Self::Stop { nodes } => format!("stop {}", names(nodes)),
            Self::Start { nodes } => format!("start {}", names(nodes)),
            Self::Freeze { nodes } => format!("freeze {} (SIGSTOP)", names(nodes)),
            Self::Thaw { nodes } => format!("resume {} (SIGCONT)", names(nodes)),
            Self::Wipe { nodes } => format!("wipe the disk of {}", names(nodes)),
            Self::Tear { nodes } => format!("truncate the write-ahead log of {}", names(nodes)),
            Self::Fill { nodes } => format!("fill the disk of {}", names(nodes)),
            Self::Free { nodes } => format!("free the disk of {}", names(nodes)),
            Self::Cut { from, to, one_way: true } => format!("drop all packets from {} to {}", names(from), names(to)),
            Self::Cut { from, to: Who::All, .. } => {
                format!("drop all packets between {} and the other nodes", names(from))
            }
            Self::Cut { from, to, .. } => format!("drop all packets between {} and {}", names(from), names(to)),
            Self::Heal {} => "restore the network".to_owned(),
            Self::Flap { from, to, times, every } => {
                format!(
                    "{}: partition {} from {} for {}, then heal for the same time",
                    plural(times, "time"),
                    names(from),
                    if *to == Who::All { "the other nodes".to_owned() } else { names(to) },
                    time(every)
                )
            }
            Self::Slow { nodes, delay, loss_percent } => {
                format!("delay packets to {} by {} and drop {loss_percent}%", names(nodes), time(delay))
            }
            Self::Lose { nodes, percent } => format!("drop {percent}% of the packets to {}", names(nodes)),
            Self::Jump { nodes, seconds } => format!("shift the clock of {} by {seconds:+} s", names(nodes)),
            Self::Drain { nodes } => format!("drain {}", names(nodes)),
            Self::Undrain { nodes } => format!("undrain {}", names(nodes)),
            Self::Rebalance { replicas: false } => "rebalance leaders".to_owned(),
            Self::Rebalance { replicas: true } => "rebalance replicas and leaders".to_owned(),
            Self::Grow { to } => format!("add nodes until there are {to}"),
            Self::Shrink { to } => format!("decommission nodes until {to} are left"),
            Self::Balanced { within_percent } => {
                format!("check that replicas and leaders per node are within {within_percent}% of the mean")
            }
            Self::Roll {} => "restart the nodes one by one".to_owned(),
            Self::HandOver { to } => format!("hand the queue over to {}", names(to)),
            Self::Switchover { to } => format!("make {} the primary", names(to)),
            Self::TakeOver {} => "activate the standby site".to_owned(),
            Self::GiveBack {} => "activate this site again".to_owned(),
            Self::Watch { time: period } => format!("watch for {}: cause and repair a fault now", time(period)),
            Self::Publish { messages } => format!("publish {}", plural(messages, "message")),
            Self::Wait { time: period } => format!("wait {}", time(period)),
            Self::InSync {} => "wait until all replicas are in sync".to_owned(),
        }
    }
}

fn seconds(time: Duration) -> String {
    format!("{} s", time.as_secs_f64())
}
