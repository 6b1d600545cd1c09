//! Dispatches each command to the method that applies it.

use super::command::Command;
use super::outcome::{Change, Outcome};
use super::refusal::Refusal;
use super::replication::Compared;
use super::{Quota, State};

impl State {
    pub(super) fn apply_into(&mut self, command: &Command, changes: &mut Vec<Change>) -> Result<Outcome, Refusal> {
        match command {
            Command::Form { cluster } => self.form(cluster),
            Command::PutVhost { name } => self.put_vhost(name, changes),
            Command::DeleteVhost { name } => self.delete_vhost(name, changes),
            Command::PutUser { name, password_hash, tags } => self.put_user(name, password_hash, tags, changes),
            Command::DeleteUser { name } => self.delete_user(name, changes),
            Command::SetPermissions { user, vhost, permissions } => {
                self.set_permissions(user, vhost, Some(permissions), changes)
            }
            Command::ClearPermissions { user, vhost } => self.set_permissions(user, vhost, None, changes),
            Command::DeclareExchange(declare) => {
                self.check_room_for_exchange(declare)?;
                self.declare_exchange(declare, changes)
            }
            Command::DeleteExchange { vhost, name, if_unused } => {
                self.delete_exchange(vhost, name, *if_unused, changes)
            }
            Command::DeclareQueue(declare) => self.declare_queue(declare, changes),
            Command::DeleteQueue { queue, compared } => {
                if self.queues.contains_key(queue) && compared.is_some_and(|at| at != self.position(*queue)) {
                    return Err(Refusal::Stale(format!("queue {queue} has changed since its deletion was decided")));
                }
                self.remove_queue(*queue, changes);
                Ok(Outcome::Done)
            }
            Command::DropOwned { owner } => self.drop_owned(owner, changes),
            Command::DropProcess { process } => {
                let before = changes.len();
                self.drop_process(process, changes);
                if changes.len() > before {
                    self.count_drop(*process);
                }
                Ok(Outcome::Done)
            }
            Command::Bind(bind) => self.bind_within_limit(bind, changes),
            Command::Unbind(bind) => self.unbind(bind, changes),
            Command::SetParameter { key, value } => self.set_parameter(key, value, changes),
            Command::ClearParameter { key } => self.clear_parameter(key, changes),
            Command::ApplyPolicies { revision, policies } => self.apply_policies(*revision, policies, changes),
            Command::Register { name, process, nonce, addresses, voter, damaged } => {
                let node = super::Node {
                    name: name.clone(),
                    process: *process,
                    nonce: *nonce,
                    addresses: addresses.clone(),
                    voter: *voter,
                    drained: false,
                    stopping: false,
                };
                self.register(node, damaged, changes)
            }
            Command::Damaged { queue, process, damage } => self.damaged(*queue, process, *damage, changes),
            Command::Forget { node, live, force } => self.forget(*node, live, *force, changes),
            Command::ChangeIsr { queue, epoch, version, isr, trailing } => {
                self.change_isr(*queue, Compared { epoch: *epoch, version: *version }, isr, trailing, changes)
            }
            Command::Offer { queue, epoch, process, end } => self.offer(*queue, *epoch, *process, *end, changes),
            Command::ElectUnclean { queues, live, time } => Ok(self.elect_unclean(queues, live, *time, changes)),
            Command::Elect { dead, live, unwilling, queues } => Ok(self.elect(dead, live, unwilling, queues, changes)),
            Command::Handover { queue, epoch, version, to, live, released } => {
                self.hand_over(*queue, Compared { epoch: *epoch, version: *version }, *to, live, *released, changes)
            }
            Command::MovePrimary { group, to, live } => self.move_primary(group, *to, live, changes),
            Command::Resign { queue, epoch, version, live, released } => {
                self.resign(*queue, Compared { epoch: *epoch, version: *version }, live, *released, changes)
            }
            Command::Depose { queue, epoch, version, live } => {
                self.depose(*queue, Compared { epoch: *epoch, version: *version }, live, changes)
            }
            Command::LimitVhost { name, limits } => self.limit_vhost(name, limits.with(Quota::default()), changes),
            Command::LimitUser { name, limits } => self.limit_user(name, limits.with(Quota::default()), changes),
            Command::LimitVhostWithQuota { name, limits, quota } => {
                self.limit_vhost(name, limits.with(*quota), changes)
            }
            Command::LimitUserWithQuota { name, limits, quota } => self.limit_user(name, limits.with(*quota), changes),
            Command::SetTopicPermissions { user, vhost, exchange, permissions } => {
                self.set_topic_permissions(user, vhost, exchange, permissions, changes)
            }
            Command::ClearTopicPermissions { user, vhost, exchange } => {
                self.clear_topic_permissions(user, vhost, exchange.as_deref(), changes)
            }
            Command::Retire { queue, epoch, version, node } => {
                self.retire(*queue, Compared { epoch: *epoch, version: *version }, *node, changes)
            }
            Command::Drain { node, drained } => self.drain(*node, *drained, changes),
            Command::Stop { process } => self.stop(process, changes),
            Command::Depart { process } => self.depart(process, changes),
            Command::PlanHandovers { moves } => Ok(self.plan_handovers(moves, changes)),
            Command::Synchronize { queue, on, live } => self.synchronize(*queue, *on, live, changes),
            Command::KeepLeading { queue, epoch, version } => {
                self.keep_leading(*queue, Compared { epoch: *epoch, version: *version }, changes)
            }
            Command::RaiseVersion { to } => Ok(self.raise_version(*to, changes)),
            Command::ForceElection { queue, epoch, version } => {
                self.force_election(*queue, Compared { epoch: *epoch, version: *version }, changes)
            }
            Command::Acknowledge { queue, up_to } => self.acknowledge(*queue, *up_to, changes),
            Command::Witness { queue, process, epoch, next } => self.witness(*queue, process, *epoch, *next, changes),
            Command::Balance(command) => self.balance(command, changes),
            Command::Partitions(command) => self.change_partitions(command, changes),
            Command::SuperStream(command) => self.change_super_stream(command, changes),
            Command::DeclareCoordinatorStream { vhost, process, live } => {
                self.declare_coordinator_stream(vhost, *process, live, changes)
            }
            Command::DeclareMqttStateStream { vhost, process, live } => {
                self.declare_mqtt_state_stream(vhost, *process, live, changes)
            }
            Command::Conditional { subject, expected, command } => {
                self.apply_conditional(subject, expected, command, changes)
            }
            Command::ChangePolicies(change) => self.change_policies(change, changes),
            Command::Identified { id, command } => self.apply_identified(*id, command, changes),
            Command::Attributed { user, command } => self.apply_attributed(user, command, changes),
            Command::ExtendLeases { by } => Ok(self.extend_leases(*by, changes)),
            Command::ShortenLeaseWait { version } => Ok(self.shorten_lease_wait(*version, changes)),
            Command::SetImpairments(impairments) => Ok(self.set_impairments(impairments, changes)),
        }
    }

    fn form(&mut self, cluster: &str) -> Result<Outcome, Refusal> {
        match &self.cluster {
            Some(name) if name != cluster => Err(Refusal::Node(format!("the cluster has already formed as '{name}'"))),
            _ => {
                self.cluster = Some(cluster.to_owned());
                Ok(Outcome::Done)
            }
        }
    }
}
