//! Finds the queues that a drill could harm, and holds the operator's consent to that.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use warren_catalog::Pattern;
use warren_http_client::model::QueueRow;

use super::QueueName;
use super::survey::{Queue, Survey};
use crate::{Cluster, FaultError, Plan, Roles, Step};

/// No drill interrupts consumers for this long, so it cannot make a longer time limit apply.
const MAX_INTERRUPTION: Duration = Duration::from_hours(24);

/// One way in which a drill could harm a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Risk {
    Asynchronous,
    Memory,
    Unclean,
    Disk,
    Exclusive,
    AutoDelete,
    Transient,
    Expires,
    Limits,
    Retention,
    NoAck,
    SingleReplica,
    TooFewReplicas,
    SiteSwitch,
}

impl Risk {
    const fn describe(self) -> &'static str {
        match self {
            Self::Asynchronous => "asynchronous replication can lose confirmed messages",
            Self::Memory => "a crash can lose confirmed messages that are only in memory",
            Self::Unclean => "an out-of-sync replica may take over and lose confirmed messages",
            Self::Disk => "the drill damages a disk that may hold its only complete copy",
            Self::Exclusive => "it is exclusive, and is lost with its connection",
            Self::AutoDelete => "it is auto-delete, and is lost with its consumers",
            Self::Transient => "it is not durable, and can be lost with its messages",
            Self::Expires => "it can expire while its clients are disconnected",
            Self::Limits => "its limits can drop, dead-letter or reject messages while consumers are interrupted",
            Self::Retention => "its retention can remove messages before interrupted consumers have read them",
            Self::NoAck => "a consumer without acknowledgements can lose the messages in flight",
            Self::SingleReplica => "it has no mirror, and is unavailable while its node is down",
            Self::TooFewReplicas => "it can be unavailable, because too few nodes remain",
            Self::SiteSwitch => "it is unavailable during each switch, and then has no standby for a while",
        }
    }
}

/// The effects of a drill on a cluster. The roles are unknown until it runs, so any node may be affected.
#[derive(Clone, Copy, Debug)]
pub(super) struct Impact {
    /// The most nodes that do not work at the same time.
    faulted: usize,
    loses_majority: bool,
    damages_disks: bool,
    moves_primaries: bool,
    switches_sites: bool,
    /// Whether the operator causes the faults, so that the drill does not know their nodes.
    is_manual: bool,
}

impl Impact {
    pub(super) fn of(plan: &Plan, nodes: usize) -> Self {
        let has = |is_wanted: fn(&Step) -> bool| plan.step.iter().any(is_wanted);
        let is_manual = has(|step| matches!(step, Step::Watch { .. }));
        let faulted = plan.most_faulted(&Roles::unknown_among(nodes)).max(is_manual.into());
        Self {
            faulted,
            loses_majority: faulted > 0 && 2 * faulted >= nodes,
            damages_disks: has(|step| matches!(step, Step::Wipe { .. } | Step::Tear { .. })),
            moves_primaries: has(|step| matches!(step, Step::Drain { .. } | Step::Switchover { .. })),
            switches_sites: plan.switches_sites(),
            is_manual,
        }
    }

    /// Whether clients of this virtual host can lose their connections.
    pub(super) fn disconnects_some(self, survey: &Survey, vhost: &str) -> bool {
        self.faulted > 0 || self.disconnects_any(survey, vhost)
    }

    /// Whether that includes the clients of nodes on which the drill injects no fault.
    pub(super) fn disconnects_any(self, survey: &Survey, vhost: &str) -> bool {
        let moves_clients = self.moves_primaries && survey.clients_follow_primary(vhost);
        self.switches_sites || self.loses_majority || self.is_manual || moves_clients
    }

    /// Whether queues come back as copies with other IDs.
    pub(super) const fn recreates_queues(self) -> bool {
        self.switches_sites
    }

    pub(super) fn risks(self, survey: &Survey, queue: &Queue) -> BTreeSet<Risk> {
        let mut risks = BTreeSet::new();
        let mut add = |risk: Risk, applies: bool| risks.extend(applies.then_some(risk));
        if self.faulted > 0 {
            let is_single = queue.row.parts().any(|part| part.mirrors.is_empty());
            let is_short = |part: &QueueRow| self.faulted + replicas_needed(part) > part.mirrors.len() + 1;
            if let Some(policy) = survey.policy_of(queue).filter(|_| !queue.exclusive) {
                add(Risk::Asynchronous, policy.is_asynchronous());
                add(Risk::Memory, policy.confirms_from_memory());
                add(Risk::Unclean, policy.allows_unclean_takeover());
            }
            add(Risk::SingleReplica, is_single && !queue.exclusive);
            add(Risk::TooFewReplicas, !is_single && (self.loses_majority || queue.row.parts().any(is_short)));
            add(Risk::Disk, self.damages_disks && queue.row.parts().any(is_short));
        }
        add(Risk::Transient, (self.faulted > 0 || self.switches_sites) && !queue.durable && !queue.exclusive);
        add(Risk::SiteSwitch, self.switches_sites);
        if self.disconnects_some(survey, &queue.row.vhost) {
            let is_soon = |key: &str| queue.limits(key).any(|millis| Duration::from_millis(millis) < MAX_INTERRUPTION);
            let counts = ["max-length", "max-length-bytes", "delivery-limit"];
            let mut message_ttls = queue.row.parts().filter_map(|part| part.backlog.shortest_message_ttl);
            // Only the count of expired messages outlasts a change of the leader, and earlier releases report nothing else.
            let has_ttl = is_soon("message-ttl")
                || message_ttls.any(|seconds| seconds < MAX_INTERRUPTION.as_secs_f64())
                || queue.removed("expired") > 0;
            let has_limits = has_ttl || counts.iter().any(|key| queue.limits(key).next().is_some());
            add(Risk::Exclusive, queue.exclusive);
            add(Risk::AutoDelete, queue.auto_delete && !queue.exclusive);
            if queue.is_stream() {
                let is_short = queue.max_ages().any(|age| age < MAX_INTERRUPTION);
                add(Risk::Retention, is_short || queue.limits("max-length-bytes").next().is_some());
            } else {
                add(Risk::Expires, is_soon("expires"));
                add(Risk::Limits, has_limits);
                add(Risk::NoAck, queue.consumers.iter().any(|consumer| !consumer.ack_required));
            }
        }
        risks
    }
}

/// The replicas that a queue or partition needs for a confirm.
pub(crate) fn replicas_needed(part: &QueueRow) -> usize {
    let replicas = part.mirrors.len() + 1;
    part.min_in_sync.map_or(replicas / 2 + 1, |needed| needed as usize)
}

/// A queue that a drill could harm.
#[derive(Clone, Debug)]
pub struct Endangered {
    pub(super) queue: QueueName,
    pub(super) risks: BTreeSet<Risk>,
}

impl Endangered {
    /// Whether it belongs to a client, which replaces it by a queue with another name when it reconnects.
    #[must_use]
    pub fn belongs_to_client(&self) -> bool {
        self.risks.contains(&Risk::Exclusive) || self.risks.contains(&Risk::AutoDelete)
    }
}

impl fmt::Display for Endangered {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let risks: Vec<&str> = self.risks.iter().map(|risk| risk.describe()).collect();
        write!(formatter, "{}: {}", self.queue, risks.join("; "))
    }
}

/// The queues that any of these drills could harm, sorted by virtual host and name.
///
/// # Errors
/// The cluster does not answer.
pub fn endangered(cluster: &impl Cluster, plans: &[Plan]) -> Result<Vec<Endangered>, FaultError> {
    let survey = Survey::take(cluster)?;
    let nodes = cluster.nodes().len();
    let impacts: Vec<Impact> = plans.iter().map(|plan| Impact::of(plan, nodes)).collect();
    Ok(find(&survey, &impacts).into_values().collect())
}

pub(super) fn find(survey: &Survey, impacts: &[Impact]) -> BTreeMap<QueueName, Endangered> {
    let mut found = BTreeMap::new();
    for (name, queue) in &survey.queues {
        let risks: BTreeSet<Risk> = impacts.iter().flat_map(|impact| impact.risks(survey, queue)).collect();
        if !risks.is_empty() {
            found.insert(name.clone(), Endangered { queue: name.clone(), risks });
        }
    }
    found
}

/// The queues that the operator lets a drill harm. The default covers none.
#[derive(Clone, Debug, Default)]
pub struct Consent {
    patterns: Vec<Pattern>,
    queues: BTreeSet<QueueName>,
    /// Whether it covers all exclusive and auto-delete queues. They come and go faster than an operator can answer.
    covers_clients_queues: bool,
}

impl Consent {
    /// Covers the queues whose names match one of these patterns, in all virtual hosts.
    #[must_use]
    pub fn matching(patterns: Vec<Pattern>) -> Self {
        Self { patterns, ..Self::default() }
    }

    /// Also covers these queues. If one is exclusive or auto-delete, it covers all such queues.
    pub fn extend(&mut self, queues: &[Endangered]) {
        self.covers_clients_queues |= queues.iter().any(Endangered::belongs_to_client);
        self.queues.extend(queues.iter().map(|endangered| endangered.queue.clone()));
    }

    /// Whether a drill may harm this queue.
    #[must_use]
    pub fn covers(&self, endangered: &Endangered) -> bool {
        self.queues.contains(&endangered.queue)
            || (self.covers_clients_queues && endangered.belongs_to_client())
            || self.patterns.iter().any(|pattern| pattern.is_match(&endangered.queue.name))
    }
}
