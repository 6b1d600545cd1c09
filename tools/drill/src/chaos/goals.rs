//! The effects that operations must have.
//!
//! An operator's command may fail during faults. When the cluster is healthy again, the drill looks for the command's
//! effect, and repeats the command until the effect is there.

use std::mem::discriminant;

use serde_json::Value;
use warren_http_client::model::{
    BalanceView, ClusterView, LimitsRow, PolicyDiff, PolicyText, QueueRow, Role, StandbyView,
};
use warren_http_client::{Client, ClientError};

use super::site::Site;
use super::workload::{OFFLOADED, PROBE};
use crate::local::last_rebalance;
use crate::{Evidence, FaultError};

/// The state that an operation leads to.
pub(super) enum Goal {
    /// The policies of this file are in effect.
    Policies(String),
    /// The default virtual host has these limits; -1 is none.
    Limits(Value),
    /// This node leads the main policy's queues. `epoch` is that of the first of them when it was last observed.
    Primary { node: String, epoch: Option<u64> },
    /// The site is the active one.
    Active,
    /// A rebalance with a higher number has started.
    RebalanceAfter(u64),
    /// This node is drained.
    Drained(String),
    /// This node has joined.
    Member(String),
}

/// An operation whose effect has not been observed yet.
pub(super) struct Operation {
    goal: Goal,
    /// The arguments of the command; empty if there is none to repeat.
    command: Vec<String>,
}

impl Goal {
    /// Whether the goal is reached, and the observed state.
    fn observe(&mut self, client: &Client) -> Result<(bool, String), ClientError> {
        Ok(match self {
            Self::Policies(text) => {
                let file =
                    PolicyText { file: "policies".into(), text: Some(text.clone()), merge: None, revision: None };
                let diff: PolicyDiff = client.post("/api/policies/diff", &file)?;
                let differing = [diff.added, diff.changed].concat();
                match differing.as_slice() {
                    [] => (true, "the file's policies are in effect".to_owned()),
                    _ => (false, format!("the policies {} differ from the file", differing.join(", "))),
                }
            }
            Self::Limits(wanted) => {
                let rows: Vec<LimitsRow> = client.get("/api/vhost-limits/%2F", &[])?;
                let limits = rows.into_iter().next().unwrap_or_default().value;
                let is_set = |(name, limit): (&String, &Value)| limits.get(name).copied() == limit.as_u64();
                (wanted.as_object().into_iter().flatten().all(is_set), format!("the limits are {limits:?}"))
            }
            Self::Primary { node, epoch } => {
                let queues: Vec<QueueRow> = client.get("/api/queues", &[("vhost", "/")])?;
                let is_main = |queue: &&QueueRow| {
                    queue.mode == "primary-backup"
                        && queue.name != "partitioned"
                        && !queue.name.starts_with(PROBE)
                        && !queue.name.ends_with(OFFLOADED)
                };
                let Some(queue) = queues.iter().filter(is_main).min_by_key(|queue| queue.id) else {
                    return Ok((true, "the policy has no queues to move".to_owned()));
                };
                // With automatic failback, the leader returns before it can be observed.
                let has_returned = epoch.is_some_and(|before| queue.epoch >= before + 2);
                *epoch = Some(queue.epoch);
                let leader = queue.leader.as_deref().unwrap_or("no node");
                (leader == node || has_returned, format!("{leader} leads {} in epoch {}", queue.name, queue.epoch))
            }
            Self::Active => {
                let view: StandbyView = client.get("/api/standby", &[])?;
                (view.role == Role::Active, format!("the site's role is {:?} in epoch {}", view.role, view.epoch))
            }
            Self::RebalanceAfter(before) => {
                let last = last_rebalance(&client.get::<BalanceView>("/api/balance", &[])?);
                (last > *before, format!("the last rebalance is number {last}, and was {before}"))
            }
            Self::Drained(name) => {
                let view: ClusterView = client.get("/api/nodes", &[])?;
                let is_drained = view.nodes.iter().any(|node| node.name == *name && node.drained);
                (is_drained, format!("{name} is {}", if is_drained { "drained" } else { "not drained" }))
            }
            Self::Member(name) => {
                let view: ClusterView = client.get("/api/nodes", &[])?;
                let is_member = view.nodes.iter().any(|node| node.name == *name && node.alive);
                (is_member, format!("{name} is {}", if is_member { "a live member" } else { "not a live member" }))
            }
        })
    }

    /// The node that the goal is about, if it cannot be reached without that node.
    fn node(&self) -> Option<&str> {
        match self {
            Self::Drained(node) | Self::Member(node) => Some(node),
            _ => None,
        }
    }
}

impl Site {
    /// Runs a command beside the following steps. It replaces an earlier operation with the same kind of goal.
    pub(super) fn pursue(&mut self, goal: Goal, index: usize, command: &[&str]) -> Result<(), FaultError> {
        if !command.is_empty() {
            self.operate(index, command)?;
        }
        self.operations.retain(|it| (discriminant(&it.goal), it.goal.node()) != (discriminant(&goal), goal.node()));
        self.operations.push(Operation { goal, command: command.iter().map(|part| (*part).to_owned()).collect() });
        Ok(())
    }

    /// Gives up the goals that are about a node that is being decommissioned.
    pub(super) fn abandon_goals_of(&mut self, node: &str) {
        self.operations.retain(|operation| operation.goal.node() != Some(node));
    }

    /// Observes the selected operations in their order, and repeats the first one that lacks its effect. The error
    /// describes that operation.
    pub(super) fn confirm_operations(&mut self, is_selected: fn(&Goal) -> bool) -> Result<(), String> {
        while let Some(index) = self.operations.iter().position(|operation| is_selected(&operation.goal)) {
            let client = self.client(0);
            let is_standby = self.is_standby()?;
            let Operation { goal, command } = &mut self.operations[index];
            let fault = if command.is_empty() { "join".to_owned() } else { format!("warren {}", command.join(" ")) };
            let is_refused = is_standby && matches!(goal, Goal::Policies(_) | Goal::Limits(_));
            match goal.observe(&client).map_err(|error| format!("{fault}: {error}"))? {
                (true, observed) => self.record(Evidence { fault, observed }),
                (false, _) if is_refused => (self.say)(&format!("          {fault}: does not apply to a standby")),
                (false, mut observed) => {
                    let command = command.clone();
                    let arguments: Vec<&str> = command.iter().map(String::as_str).collect();
                    if !arguments.is_empty()
                        && let Err(error) = self.run(&arguments)
                    {
                        observed = format!("{observed} ({error})");
                    }
                    return Err(FaultError::NoEffect { fault, observed }.to_string());
                }
            }
            self.operations.remove(index);
        }
        Ok(())
    }

    /// Whether the site follows another one, and so refuses changes of its definitions.
    pub(super) fn is_standby(&self) -> Result<bool, String> {
        if !self.has_standby {
            return Ok(false);
        }
        // Earlier releases lack some fields of the view.
        let view: Value = self.client(0).get("/api/standby", &[]).map_err(|error| error.to_string())?;
        Ok(view["role"] != "active")
    }
}
