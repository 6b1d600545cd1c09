//! The rules for virtual hosts, queues and exchanges that come from the nodes' configuration. They are stored as a
//! parameter, so that all nodes plan and limit queues alike, and take effect with version 9.

use serde::{Deserialize, Serialize};
use warren_policy::{Leaders, Matching, Placement, Plan, QueueType, Replicas};

use super::arguments::queue_type;
use super::command::{Command, DeclareQueue};
use super::limits::VhostLimits;
use super::parameters::ParameterKey;
use super::pattern::Pattern;
use super::policies::POLICY_COMPONENT;
use super::refusal::Refusal;
use super::semantics::Semantics;
use super::standby::is_passive;
use super::{Capability, State};

/// The parameter's name. All versions hide its component, in which policies always have a vhost.
const NAME: &str = "topology rules";

/// The arguments that a relaxed redeclaration still compares, as in RabbitMQ.
const ALWAYS_COMPARED: [&str; 7] = [
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-expires",
    "x-max-length",
    "x-max-length-bytes",
    "x-message-ttl",
    "x-single-active-consumer",
];

/// The rules of a cluster. A limit of `None` means unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct TopologyRules {
    /// The minimum number of replicas of each quorum queue.
    pub min_quorum_replicas: u32,
    /// Whether a queue without a leader locator is first led by the node of the declaring client.
    pub client_local_leaders: bool,
    /// Whether a quorum queue may be redeclared as a classic queue.
    pub relaxed_redeclaration: bool,
    /// The maximum number of vhosts.
    pub max_vhosts: Option<u64>,
    /// The maximum number of queues in all vhosts.
    pub max_queues: Option<u64>,
    /// The maximum number of exchanges in all vhosts, including the predeclared ones.
    pub max_exchanges: Option<u64>,
    /// Patterns of names, and the limits that a new vhost gets from the first one that matches.
    pub vhost_limits: Vec<(String, VhostLimits)>,
    /// The vhost in which events are published, if it is not the default one.
    pub event_vhost: Option<String>,
    /// The names of the [features](super::DeprecatedFeature) that clients may not use.
    pub denied_features: Vec<String>,
    /// The release of RabbitMQ that the cluster follows. It takes effect with version 10.
    pub semantics: Semantics,
    /// The rule for policies that are set with RabbitMQ's keys, and name none. It takes effect with version 11.
    pub policy_matching: Matching,
}

impl TopologyRules {
    /// The rules that are stored in a catalog, whether or not its version applies them.
    #[must_use]
    pub fn stored(catalog: &State) -> Self {
        catalog.parameters().get(&key()).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// The command that stores the rules.
    #[must_use]
    pub fn command(&self) -> Command {
        // Serializing numbers and strings cannot fail.
        Command::SetParameter { key: key(), value: serde_json::to_string(self).unwrap_or_default() }
    }

    /// Adjusts the plan of a queue. `has_locator` means that a policy or an argument has chosen its leaders.
    pub(super) fn adjust(&self, plan: &mut Plan, kind: QueueType, has_locator: impl FnOnce() -> bool) {
        if let (QueueType::Quorum, Placement::Mirrored(Replicas::Count(count))) = (kind, &mut plan.placement) {
            *count = self.min_quorum_replicas.max(*count);
        }
        // Streams stay balanced, because one client creates all partitions of a topic.
        let is_free = kind != QueueType::Stream && plan.leaders == Leaders::Balanced;
        if self.client_local_leaders && is_free && !has_locator() {
            plan.leaders = Leaders::ClientLocal;
        }
    }
}

fn key() -> ParameterKey {
    ParameterKey { component: POLICY_COMPONENT.to_owned(), vhost: String::new(), name: NAME.to_owned() }
}

impl State {
    /// The rules in effect.
    pub(super) fn topology_rules(&self) -> TopologyRules {
        if self.supports(Capability::TopologyRules) { TopologyRules::stored(self) } else { TopologyRules::default() }
    }

    /// The rule for policies that are set with RabbitMQ's keys, and name none.
    #[must_use]
    pub fn policy_matching(&self) -> Matching {
        self.topology_rules().policy_matching
    }

    /// Whether a change of this parameter changes the rules in effect.
    pub(super) fn affects_rules(&self, changed: &ParameterKey) -> bool {
        self.supports(Capability::TopologyRules) && changed.name == NAME && *changed == key()
    }

    /// Checks that the cluster has room for another vhost, and returns the limits that the vhost starts with.
    pub(super) fn admit_vhost(&self, name: &str) -> Result<VhostLimits, Refusal> {
        let rules = self.topology_rules();
        self.check_cluster_limit("create vhost", name, rules.max_vhosts, || self.vhosts.len())?;
        let matching = rules.vhost_limits.into_iter().find(|(pattern, _)| Pattern::new(pattern.clone()).is_match(name));
        Ok(matching.map(|(_, limits)| limits).unwrap_or_default())
    }

    /// Checks that the cluster has room for another queue.
    pub(super) fn admit_queue(&self, name: &str) -> Result<(), Refusal> {
        let count = || self.vhosts.values().map(|vhost| vhost.queues.len()).sum();
        self.check_cluster_limit("declare queue", name, self.topology_rules().max_queues, count)
    }

    /// Checks that the cluster has room for another exchange.
    pub(super) fn admit_exchange(&self, name: &str) -> Result<(), Refusal> {
        let count = || self.vhosts.values().map(|vhost| vhost.exchanges.len()).sum();
        self.check_cluster_limit("declare exchange", name, self.topology_rules().max_exchanges, count)
    }

    /// A standby site is exempt, because it copies whatever the active site has.
    fn check_cluster_limit(
        &self,
        action: &str,
        name: &str,
        limit: Option<u64>,
        count: impl FnOnce() -> usize,
    ) -> Result<(), Refusal> {
        match limit.filter(|limit| count() as u64 >= *limit && !is_passive(self)) {
            Some(limit) => {
                Err(Refusal::Limit(format!("cannot {action} '{name}': the cluster's limit ({limit}) is reached")))
            }
            None => Ok(()),
        }
    }

    /// Turns a classic declaration of an existing quorum queue into one of that queue, if the rules allow it.
    #[must_use]
    pub fn relax_redeclaration(&self, declare: DeclareQueue) -> DeclareQueue {
        let Ok((_, queue)) = self.queue_named(&declare.vhost, &declare.name) else { return declare };
        let is_classic = queue_type(&declare.arguments) == QueueType::Classic && !declare.exclusive;
        if !is_classic || queue.kind() != QueueType::Quorum || !self.topology_rules().relaxed_redeclaration {
            return declare;
        }
        let kept = queue.arguments.iter().filter(|(name, _)| !ALWAYS_COMPARED.contains(&name.as_str()));
        let compared = declare.arguments.iter().filter(|(name, _)| ALWAYS_COMPARED.contains(&name.as_str()));
        let arguments = kept.chain(compared).map(|(name, value)| (name.clone(), value.clone())).collect();
        DeclareQueue { arguments, durable: queue.durable, auto_delete: queue.auto_delete, ..declare }
    }
}
