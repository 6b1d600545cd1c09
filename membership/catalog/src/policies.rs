//! The policies in force, which of them apply to a queue, and how new policies change existing queues (§6.6).

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_policy::{
    Clients, Group, Leaders, Link, Matching, MinInSync, Mode, Placement, Plan, Policy, PrimaryBackup, QueueType,
    Replicas, SlowReplicas,
};
use warren_types::{NodeId, Process, QueueId};

use super::arguments;
use super::assigned::is_assignable;
use super::bypass;
use super::command::DeclareQueue;
use super::links;
use super::outcome::{Change, Outcome};
use super::parameters::ParameterKey;
use super::pattern::Pattern;
use super::queues::Queue;
use super::refusal::Refusal;
use super::shortlist::Shortlist;
use super::streams;
use super::topology::Exchange;
use super::value::Arguments;
use super::{Capability, State};
use crate::placement::{self, Candidate};

/// The component of the parameters that hold individually set policies as they were written. A policy
/// without such a parameter comes from a policy file.
pub const POLICY_COMPONENT: &str = "policy";
/// Like [`POLICY_COMPONENT`], for operator policies.
pub const OPERATOR_POLICY_COMPONENT: &str = "operator_policy";

/// The set of policies in force.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policies {
    revision: u64,
    /// By priority: the first that matches applies.
    ranked: Vec<Ranked>,
    #[serde(skip)]
    shortlist: Shortlist,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Ranked {
    policy: Policy,
    pattern: Pattern,
}

impl Policies {
    /// Creates a set from policies in any order.
    #[must_use]
    pub fn new(revision: u64, policies: Vec<Policy>) -> Self {
        let mut ranked: Vec<Ranked> = policies
            .into_iter()
            .map(|policy| Ranked { pattern: Pattern::new(policy.pattern.clone()), policy })
            .collect();
        ranked
            .sort_by(|a, b| b.policy.priority.cmp(&a.policy.priority).then_with(|| a.policy.name.cmp(&b.policy.name)));
        Self { revision, ranked, shortlist: Shortlist::default() }
    }

    /// The revision of this set; 0 = no policies were ever applied.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// All policies, highest priority first.
    pub fn iter(&self) -> impl Iterator<Item = &Policy> {
        self.ranked.iter().map(|ranked| &ranked.policy)
    }

    /// The policies of a vhost that match a name and satisfy `is_for`, highest priority first.
    fn found(&self, vhost: &str, name: &str, is_for: impl Fn(&Policy) -> bool) -> impl Iterator<Item = &Policy> {
        let all = self.ranked.iter().map(|ranked| (ranked.policy.vhost.as_str(), ranked.pattern.source()));
        let listed = self.shortlist.of(vhost, name, all).into_iter().filter_map(|index| self.ranked.get(index));
        let ranked = listed.filter(move |ranked| is_for(&ranked.policy) && ranked.pattern.is_match(name));
        ranked.map(|ranked| &ranked.policy)
    }

    /// The policies that match a queue, highest priority first. The first one is in force.
    pub fn matching(&self, vhost: &str, queue: &str, kind: QueueType) -> impl Iterator<Item = &Policy> {
        self.found(vhost, queue, move |policy| !policy.operator && policy.applies_to(kind))
    }

    /// The policy in force for an exchange.
    #[must_use]
    pub fn of_exchange(&self, vhost: &str, exchange: &str) -> Option<&Policy> {
        self.found(vhost, exchange, |policy| !policy.operator && policy.apply_to.includes_exchanges()).next()
    }

    /// The link that its policy gives an exchange.
    #[must_use]
    pub fn exchange_link(&self, vhost: &str, exchange: &str) -> Option<&Link> {
        self.of_exchange(vhost, exchange)?.link.as_ref()
    }

    /// The link that its policy gives a queue.
    #[must_use]
    pub fn queue_link(&self, queue: &Queue) -> Option<&Link> {
        self.matching(&queue.vhost, &queue.name, queue.kind()).next()?.link.as_ref().filter(|_| queue.may_have_link())
    }

    /// For how many milliseconds a stream keeps messages, if its policy limits that.
    #[must_use]
    pub fn max_age(&self, queue: &Queue) -> Option<u64> {
        let kind = queue.kind();
        let of_stream = |queue: &Queue| self.matching(&queue.vhost, &queue.name, kind).next()?.max_age;
        (kind == QueueType::Stream).then(|| of_stream(queue)).flatten()
    }

    /// Whether the queue's policy sets `dead-letter-strategy` to `at-least-once`. As in RabbitMQ, the
    /// key applies to quorum queues only.
    #[must_use]
    pub fn keeps_dead_letters(&self, queue: &Queue) -> bool {
        let matching = || self.matching(&queue.vhost, &queue.name, QueueType::Quorum).next();
        self.iter().any(|policy| policy.keeps_dead_letters)
            && queue.kind() == QueueType::Quorum
            && matching().is_some_and(|policy| policy.keeps_dead_letters)
    }

    /// The `consumer-disconnected-timeout` of a queue's policy, in milliseconds.
    #[must_use]
    pub fn disconnected_timeout(&self, queue: &Queue) -> Option<u64> {
        self.iter().find(|policy| policy.disconnected_timeout.is_some())?;
        self.matching(&queue.vhost, &queue.name, queue.kind()).next()?.disconnected_timeout
    }

    /// The `slow-replicas` of the policy that gave a queue this plan.
    #[must_use]
    pub fn slow_replicas(&self, vhost: &str, plan: &Plan) -> SlowReplicas {
        let mut choosing = self.iter().filter(|policy| policy.slow_replicas != SlowReplicas::default());
        let policy = choosing.find(|policy| policy.vhost == vhost && plan.policy.as_ref() == Some(&policy.name));
        policy.map(|policy| policy.slow_replicas).unwrap_or_default()
    }

    /// Whether the queue's policy traces its messages.
    #[must_use]
    pub fn traces(&self, queue: &Queue) -> bool {
        self.iter().any(|policy| policy.trace)
            && self.matching(&queue.vhost, &queue.name, queue.kind()).next().is_some_and(|policy| policy.trace)
    }

    /// Whether any policy has a link.
    #[must_use]
    pub fn has_links(&self) -> bool {
        self.iter().any(|policy| policy.link.is_some())
    }

    /// The operator's policy for a queue, if there is one.
    #[must_use]
    pub fn operators(&self, vhost: &str, queue: &str, kind: QueueType) -> Option<&Policy> {
        self.found(vhost, queue, move |policy| policy.operator && policy.applies_to(kind)).next()
    }

    /// The policy or the operator policy that a queue would have if all policies followed this rule.
    #[must_use]
    pub fn winner_under(
        &self,
        matching: Matching,
        operator: bool,
        (vhost, queue): (&str, &str),
        kind: QueueType,
    ) -> Option<&Policy> {
        self.found(vhost, queue, move |policy| policy.operator == operator && policy.applies_under(matching, kind))
            .next()
    }

    /// The plan that policies give a queue. For `lasting` see [`Plan::unnamed`].
    #[must_use]
    pub fn plan(&self, vhost: &str, queue: &str, kind: QueueType, lasting: bool) -> Plan {
        let policy = self.matching(vhost, queue, kind).next();
        let mut plan = policy.map_or_else(|| Plan::unnamed(lasting), |policy| policy.plan(lasting));
        if let Some(operator) = self.operators(vhost, queue, kind) {
            let limits = plan.limits.under(&operator.limits);
            if let Some(Mode::Mirror(mirror)) = &operator.mode {
                if policy.is_none_or(|policy| policy.mode.is_none()) {
                    plan = Plan { policy: plan.policy, ..operator.plan(lasting) };
                } else if let Placement::Mirrored(own) = &mut plan.placement {
                    match (&*own, &mirror.replicas) {
                        (Replicas::Count(count), Replicas::Count(min)) => *own = Replicas::Count(*count.max(min)),
                        (Replicas::Count(_), Replicas::All) => *own = Replicas::All,
                        _ => {}
                    }
                }
            }
            plan.limits = limits;
        }
        plan
    }

    /// The groups that the primary-backup policies define.
    pub fn groups(&self) -> impl Iterator<Item = (Group, &PrimaryBackup)> {
        self.iter().filter_map(|policy| Some((policy.group(), policy.primary_backup()?)))
    }

    /// The primary-backup policy that restricts the clients of a vhost to its primary: the policy that wins for queues
    /// of any name. This is a heuristic: it tests a few names that only a catch-all pattern is likely to match.
    #[must_use]
    pub fn restricting(&self, vhost: &str) -> Option<&Policy> {
        let restricts = |policy: &Policy| policy.primary_backup().is_some_and(|it| it.clients == Clients::Primary);
        self.iter().find(|policy| policy.vhost == vhost && restricts(policy))?;
        [QueueType::Classic, QueueType::Quorum, QueueType::Stream].into_iter().find_map(|kind| {
            let [first, others @ ..] = ["0", "warren", "Zz.9_z-"].map(|name| self.matching(vhost, name, kind).next());
            first.filter(|policy| restricts(policy) && others.iter().all(|other| *other == first))
        })
    }

    /// The settings of a group.
    #[must_use]
    pub fn group(&self, group: &Group) -> Option<&PrimaryBackup> {
        let mut policies = self.iter().filter(|policy| policy.name == group.policy && policy.vhost == group.vhost);
        policies.next().and_then(Policy::primary_backup)
    }
}

impl State {
    /// The plan of a new queue: from its policy, or the default plan.
    pub(super) fn first_plan(&self, declare: &DeclareQueue) -> Arc<Plan> {
        let DeclareQueue { vhost, name, durable, exclusive, arguments, .. } = declare;
        let size = arguments::group_size(arguments).filter(|_| self.supports(Capability::GroupSizes));
        let plan = plan(&self.policies, self.version, (vhost, name), *durable, *exclusive, arguments, size);
        Arc::new(self.with_rules(plan, &self.policies, (vhost, name), arguments))
    }

    /// The plan that a queue would have with this group size in effect, and without assigned nodes.
    pub(super) fn unassigned_plan(&self, queue: &Queue, size: Option<u32>) -> Plan {
        let name = (queue.vhost.as_str(), queue.name.as_str());
        let is_exclusive = queue.exclusive.is_some();
        let plan = plan(&self.policies, self.version, name, queue.durable, is_exclusive, &queue.arguments, size);
        self.with_rules(plan, &self.policies, name, &queue.arguments)
    }

    /// Applies the topology rules to the plan that `policies` give a queue.
    fn with_rules(
        &self,
        mut plan: Plan,
        policies: &Policies,
        (vhost, name): (&str, &str),
        arguments: &Arguments,
    ) -> Plan {
        let kind = arguments::queue_type(arguments);
        let has_locator = || {
            let mut applied = policies.matching(vhost, name, kind).take(1).chain(policies.operators(vhost, name, kind));
            arguments::client_local(arguments).is_some() || applied.any(|policy| policy.mode.is_some())
        };
        self.topology_rules().adjust(&mut plan, kind, has_locator);
        plan
    }

    /// The plan that a queue would have under other policies.
    #[must_use]
    pub fn plan_under(&self, policies: &Policies, queue: &Queue) -> Plan {
        let plan = next_plan(policies, super::VERSION, queue, &queue.arguments, size_in_effect(queue));
        self.with_rules(plan, policies, (&queue.vhost, &queue.name), &queue.arguments)
    }

    /// The plan that a queue would have with these arguments. A change of its group size takes effect.
    pub(super) fn plan_with(&self, queue: &Queue, arguments: &Arguments) -> Plan {
        let size = arguments::group_size(arguments);
        let is_changed = self.supports(Capability::AssignedReplicas) && size != arguments::group_size(&queue.arguments);
        let size = queue.assigned_size().map(u32::from).or(size.filter(|size| is_changed || has_size(queue, *size)));
        self.plan_of_size(queue, arguments, size)
    }

    /// The plan that a queue would have with these arguments and this group size in effect.
    pub(super) fn plan_of_size(&self, queue: &Queue, arguments: &Arguments, size: Option<u32>) -> Plan {
        let plan = next_plan(
            &self.policies,
            self.version,
            queue,
            arguments,
            size.filter(|_| self.supports(Capability::GroupSizes)),
        );
        self.with_rules(plan, &self.policies, (&queue.vhost, &queue.name), arguments)
    }

    pub(super) fn apply_policies(
        &mut self,
        revision: u64,
        policies: &[Policy],
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        if revision <= self.policies.revision {
            return Err(Refusal::Policy(format!(
                "policy revision {revision} is not newer than the current revision, {}",
                self.policies.revision
            )));
        }
        let before = std::mem::replace(&mut self.policies, Policies::new(revision, policies.to_vec()));
        changes.push(Change::Policies);
        self.regroup(changes);
        self.replan_all(changes);
        self.review_slow_replicas(changes);
        self.report_rule_changes(&before, changes);
        Ok(Outcome::Done)
    }

    /// The parameters of all individually set policies.
    pub fn written_policies(&self) -> impl Iterator<Item = &ParameterKey> {
        let all = self.parameters.of(POLICY_COMPONENT).chain(self.parameters.of(OPERATOR_POLICY_COMPONENT));
        // Entries without a vhost are sessions of the management page, and the topology rules.
        all.map(|(key, _)| key).filter(|key| !key.vhost.is_empty())
    }

    /// Removes the policies that were set in a vhost that is being deleted. Policies from a policy file
    /// stay: they are the operator's configuration, which may name vhosts that do not exist.
    pub(super) fn remove_policies_of(&mut self, vhost: &str, changes: &mut Vec<Change>) {
        let written = self.written_policies().filter(|key| key.vhost == vhost);
        let written: BTreeSet<_> =
            written.map(|key| (key.name.as_str(), key.component == OPERATOR_POLICY_COMPONENT)).collect();
        if !written.is_empty() {
            let is_set = |policy: &Policy| policy.vhost == vhost && written.contains(&(&*policy.name, policy.operator));
            let kept = self.policies.iter().filter(|policy| !is_set(policy)).cloned().collect();
            self.shrink_policies(kept, changes);
        }
    }

    /// Removes the policies that earlier versions left behind when they deleted a vhost. These cannot be
    /// distinguished from a policy file's entries for future vhosts, which the file's node restores.
    pub(super) fn remove_orphaned_policies(&mut self, changes: &mut Vec<Change>) {
        let kept = self.policies.iter().filter(|policy| self.vhosts.contains_key(&policy.vhost));
        let kept: Vec<Policy> = kept.cloned().collect();
        if kept.len() < self.policies.ranked.len() {
            self.shrink_policies(kept, changes);
        }
    }

    /// Replaces the policies with a new revision. The caller plans the queues again.
    pub(super) fn replace_policies(&mut self, policies: Vec<Policy>, changes: &mut Vec<Change>) {
        let revision = self.policies.revision.saturating_add(1);
        let before = std::mem::replace(&mut self.policies, Policies::new(revision, policies));
        self.report_rule_changes(&before, changes);
    }

    /// Drops policies that apply to no queue. The new revision makes a concurrent
    /// [`Command::ApplyPolicies`](super::Command::ApplyPolicies) fail, which would otherwise restore them.
    fn shrink_policies(&mut self, kept: Vec<Policy>, changes: &mut Vec<Change>) {
        self.policies = Policies::new(self.policies.revision.saturating_add(1), kept);
        changes.push(Change::Policies);
        self.regroup(changes);
    }

    /// Reports the queues whose rules may have changed although their plan is the same. Every setting that a queue's rules
    /// take from a policy, and that is not part of the plan, must be compared here.
    fn report_rule_changes(&self, before: &Policies, changes: &mut Vec<Change>) {
        let deduplicates = |queue: &Queue| self.vhost(&queue.vhost).is_ok_and(|vhost| !vhost.deduplicating.is_empty());
        for (id, queue) in &self.queues {
            let aged = before.max_age(queue) != self.policies.max_age(queue);
            let traced = before.traces(queue) != self.policies.traces(queue);
            let pauses = before.delayed_retry(queue) != self.policies.delayed_retry(queue);
            let keeps = before.keeps_dead_letters(queue) != self.policies.keeps_dead_letters(queue);
            let distributes = before.distribution(queue) != self.policies.distribution(queue);
            let holds = before.disconnected_timeout(queue) != self.policies.disconnected_timeout(queue);
            let overflows = before.overflow_matching(queue) != self.policies.overflow_matching(queue);
            // Other keys of its policy decide whether an archived queue stays local.
            let archives = before.archiving(queue).is_some() || self.policies.archiving(queue).is_some();
            let bypasses = bypass::floor(queue, before) != bypass::floor(queue, &self.policies);
            let differs = aged || traced || pauses || keeps || distributes || holds || overflows || bypasses;
            if differs || archives || deduplicates(queue) {
                changes.push(Change::Queue(*id));
            }
        }
    }

    /// The alternate exchange, which receives the messages that this exchange cannot route. The declared argument takes
    /// precedence over the policy.
    #[must_use]
    pub fn alternate_of<'a>(&'a self, vhost: &str, name: &str, exchange: &'a Exchange) -> Option<&'a str> {
        let by_policy = || self.policies.of_exchange(vhost, name)?.alternate_exchange.as_deref();
        exchange.alternate().or_else(by_policy)
    }

    /// Recomputes the plan of every queue.
    pub(super) fn replan_all(&mut self, changes: &mut Vec<Change>) {
        let ids: Vec<QueueId> = self.queues.keys().copied().collect();
        for id in ids {
            self.replan(id, changes);
        }
    }

    /// Recomputes the plan of one queue.
    pub(super) fn replan(&mut self, id: QueueId, changes: &mut Vec<Change>) {
        let Some(queue) = self.queue(id) else { return };
        self.set_plan(id, self.plan_with(queue, &queue.arguments), changes);
    }

    /// Gives a queue a plan. The nodes that it selects become the target, and the other replicas are retired step by
    /// step (§6.6).
    pub(super) fn set_plan(&mut self, id: QueueId, plan: Plan, changes: &mut Vec<Change>) {
        let Some(queue) = self.queue(id) else { return };
        let plan = Arc::new(plan);
        let target = self.next_target(id, queue, &plan);
        let local = self.local_process(queue, &plan);
        let same = plan == queue.plan && target == queue.target && local == queue.local;
        if same && queue.assignment.min_in_sync == queue.planned_min() {
            return;
        }
        self.amend(id, changes, |queue, assignment| {
            queue.plan = plan;
            queue.local = local;
            queue.set_target(assignment, target);
        });
    }

    /// The target nodes of an existing queue under a plan.
    fn next_target(&self, id: QueueId, queue: &Queue, plan: &Plan) -> Vec<NodeId> {
        if self.is_placed(id, queue, plan) {
            return queue.target.clone();
        }
        // Liveness is ignored: a node that is down temporarily gets its replica when it returns.
        let mut candidates = self.candidates(&[]);
        // A drained or lost node keeps the copies that it has.
        candidates.retain(|c| self.accepts_replicas(c.node) || queue.target.contains(&c.node));
        let current = by_preference(queue);
        retarget(queue, &self.with_stand_ins(plan, &candidates, &current), &candidates, current)
    }

    /// Whether a queue has the number of replicas that its plan requires, in the best zones. This is the fast path when
    /// a node joins: it holds for most queues, and examines the other nodes only if replicas share a zone. It also
    /// preserves the target of a queue that is moving.
    fn is_placed(&self, id: QueueId, queue: &Queue, plan: &Plan) -> bool {
        let zones: Vec<&str> = queue.target.iter().map(|node| self.zone(*node)).collect();
        let is_crowded = (1..zones.len()).any(|nth| !zones[nth].is_empty() && zones[..nth].contains(&zones[nth]));
        let is_used = |zone: &str| !zone.is_empty() && zones.contains(&zone);
        let count = u32::try_from(queue.target.len()).unwrap_or(u32::MAX);
        let has_count = plan.placement == Placement::Mirrored(Replicas::Count(count))
            && queue.target.iter().all(|node| self.nodes.get(node).is_some_and(|known| !known.only_votes()));
        if plan.leaders == Leaders::Assigned {
            return has_count;
        }
        has_count
            && matches!(plan.leaders, Leaders::Balanced | Leaders::ClientLocal)
            && (queue.leaving().next().is_none() || self.balancing.active_move(id).is_some())
            && (!is_crowded
                || self.nodes.values().all(|node| is_used(&node.addresses.zone) || !self.accepts_replicas(node.id())))
    }

    /// The process that a queue with this plan is deleted with, if the plan is `local`. That is the
    /// process it was declared for. If a policy mirrored the queue before, it is the latest
    /// process of its leader's node.
    fn local_process(&self, queue: &Queue, plan: &Plan) -> Option<Process> {
        if plan.placement != Placement::Local {
            return None;
        }
        let leader = queue.assignment.leader.map(|leader| leader.member());
        let member = leader.or_else(|| queue.assignment.isr.first().copied());
        let node = member.and_then(|member| self.nodes.get(&member.node));
        queue.local.or(node.map(|node| node.process))
    }
}

/// The initial group size of an existing queue, if it is in effect. A queue never switches to it: queues from before
/// version 8 must not lose replicas because of an argument that had no effect then.
fn size_in_effect(queue: &Queue) -> Option<u32> {
    queue
        .assigned_size()
        .map(u32::from)
        .or(arguments::group_size(&queue.arguments).filter(|size| has_size(queue, *size)))
}

fn has_size(queue: &Queue, size: u32) -> bool {
    queue.plan.placement == Placement::Mirrored(Replicas::Count(size))
}

/// The plan of an existing queue with these arguments. It keeps its assigned nodes unless a policy chooses the nodes.
fn next_plan(policies: &Policies, version: u32, queue: &Queue, arguments: &Arguments, size: Option<u32>) -> Plan {
    let name = (queue.vhost.as_str(), queue.name.as_str());
    let mut plan = plan(policies, version, name, queue.durable, queue.exclusive.is_some(), arguments, size);
    // A policy that resizes a quorum queue ends its assignment. Otherwise the size would outlast the policy.
    let is_kept = queue.is_stream() || plan.placement == queue.plan.placement;
    if queue.plan.leaders == Leaders::Assigned && is_assignable(&plan) && is_kept {
        plan.leaders = Leaders::Assigned;
    }
    plan
}

/// The plan that policies give a queue, adjusted to the queue's arguments. `group_size` applies unless
/// a policy has a replication mode. All nodes must compute the same plan, so it depends on the catalog's `version`.
fn plan(
    policies: &Policies,
    version: u32,
    (vhost, name): (&str, &str),
    durable: bool,
    exclusive: bool,
    arguments: &Arguments,
    group_size: Option<u32>,
) -> Plan {
    let kind = arguments::queue_type(arguments);
    let mut plan = policies.plan(vhost, name, kind, durable && !exclusive);
    if let Some(size) = group_size
        && policies
            .matching(vhost, name, kind)
            .take(1)
            .chain(policies.operators(vhost, name, kind))
            .all(|policy| policy.mode.is_none())
    {
        plan.placement = Placement::Mirrored(Replicas::Count(size));
    }
    if exclusive {
        // An exclusive queue stays on its connection's node, but limits apply to it.
        plan = Plan { limits: plan.limits, ..Plan::unnamed(false) };
    }
    let policy = || policies.matching(vhost, name, kind).next();
    if (arguments::is_quorum(arguments) || streams::is_stream(arguments))
        && !(Capability::QuorumOverrides.is_in(version) && policy().is_some_and(Policy::decides_min_in_sync))
    {
        let is_free = |_: &u32| {
            Capability::QuorumOverrides.is_in(version)
                && !policies.operators(vhost, name, kind).is_some_and(Policy::decides_min_in_sync)
        };
        plan.min_in_sync =
            streams::min_in_sync(arguments).filter(is_free).map_or(MinInSync::Majority, MinInSync::MajorityUpTo);
    }
    if let Some(exchange) = links::buffered_exchange(name, arguments).filter(|_| Capability::LinkBuffers.is_in(version))
    {
        let [own, operators] = [policy(), policies.operators(vhost, name, kind)]
            .map(|policy| policy.map(|policy| links::buffer_limits(policy, exchange)).unwrap_or_default());
        plan.limits = own.under(&operators);
    }
    if let Some(after) = streams::unclean_after(arguments).filter(|_| Capability::QuorumOverrides.is_in(version))
        && policy().into_iter().chain(policies.operators(vhost, name, kind)).all(|policy| policy.mode.is_none())
    {
        plan.unclean_after = Some(after);
        plan.unclean_after_stop = Some(after);
    }
    match arguments::client_local(arguments) {
        Some(true) if !matches!(plan.leaders, Leaders::First | Leaders::Primary) => {
            plan.leaders = Leaders::ClientLocal;
        }
        Some(false) if plan.leaders == Leaders::ClientLocal && plan.placement != Placement::Local => {
            plan.leaders = Leaders::Balanced;
        }
        _ => {}
    }
    plan
}

/// The queue's replicas: its leader first, then the other in-sync members, then the rest.
fn by_preference(queue: &Queue) -> Vec<NodeId> {
    let assignment = &queue.assignment;
    let mut nodes = assignment.replicas.clone();
    nodes.sort_by_key(|node| {
        let leads = assignment.leader.is_some_and(|leader| leader.node == *node);
        let in_sync = assignment.isr.iter().any(|member| member.node == *node);
        (!leads, !in_sync)
    });
    nodes
}

/// The nodes that an existing queue should have under a plan. Its leader and its in-sync members
/// are kept rather than other replicas.
fn retarget(queue: &Queue, plan: &Plan, candidates: &[Candidate<'_>], by_preference: Vec<NodeId>) -> Vec<NodeId> {
    let current = &queue.assignment.replicas;
    let wanted = placement::replace(plan, candidates, current);
    if current.iter().all(|node| wanted.contains(node)) {
        // No replica has to leave: keep their order.
        return wanted;
    }
    placement::replace(plan, candidates, &by_preference)
}
