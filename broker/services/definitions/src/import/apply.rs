//! Applies a prepared import to the cluster, whose catalog may have changed since the import was tried.

use tokio::task::JoinSet;
use warren_broker::catalog::update::{change_policies, update};
use warren_broker::ports::ProposalError;
use warren_catalog::{
    Command, DeclareExchange, DeclareQueue, Outcome, Owner, PartitionCommand, PolicyChange, Refusal, State, Subject,
};
use warren_http_client::model::Imported;
use warren_service::Cluster;

use super::Import;
use crate::error::{ImportError, InputError};
use crate::location::Location;

/// How many changes are proposed concurrently.
const MAX_IN_FLIGHT: usize = 256;

type Plan = dyn Fn(&State) -> Result<Option<Command>, InputError> + Send + Sync;
type InFlight = JoinSet<(Location, Result<Outcome, ProposalError>)>;

/// One change of the catalog.
pub(super) enum Step {
    /// A command that does not depend on what it replaces.
    Command(Location, Box<Command>),
    /// A command that is computed from its subject.
    Update(Subject, Box<Plan>),
    Policies(PolicyChange),
}

impl Import {
    /// Applies the valid entries to the cluster, and counts the changes. The caller logs the report's warnings.
    ///
    /// # Errors
    /// The cluster does not answer, or an object that the definitions refer to was deleted since they were tried.
    pub async fn apply(mut self, cluster: &dyn Cluster, by: &str) -> Result<Imported, ImportError> {
        let mut in_flight = InFlight::new();
        for phase in std::mem::take(&mut self.phases) {
            for step in phase {
                self.report.changes += 1;
                match step {
                    Step::Command(location, command) => {
                        self.drain(&mut in_flight, MAX_IN_FLIGHT - 1).await?;
                        let proposal = cluster.propose(by, refresh(cluster, *command));
                        in_flight.spawn(warren_tasks::inherited(async move { (location, proposal.await) }));
                    }
                    Step::Update(subject, plan) => {
                        // The entry was accepted when it was tried, and its errors do not depend on the catalog.
                        let plan = |catalog: &State| Ok(plan(catalog).unwrap_or_default());
                        update::<ProposalError>(cluster, by, subject, plan).await?;
                    }
                    Step::Policies(change) => change_policies(cluster, by, change).await?,
                }
            }
            self.drain(&mut in_flight, 0).await?;
        }
        Ok(self.report)
    }

    /// Waits until at most `limit` proposals are in flight.
    async fn drain(&mut self, in_flight: &mut InFlight, limit: usize) -> Result<(), ProposalError> {
        while in_flight.len() > limit
            && let Some(joined) = in_flight.join_next().await
        {
            match joined.map_err(|error| ProposalError::Unavailable(error.to_string()))? {
                (location, Err(ProposalError::Refused(refusal @ Refusal::Inequivalent(_)))) => {
                    self.report.changes -= 1;
                    self.note_inequivalent(location, &refusal);
                }
                (_, result) => _ = result?,
            }
        }
        Ok(())
    }
}

/// Updates the parts of a command that depend on when and where it is proposed. [`Command::ApplyPolicies`] then
/// overwrites concurrent changes, which suits only a standby site's copy of all policies.
pub fn refresh(cluster: &dyn Cluster, command: Command) -> Command {
    let owner = Owner { process: cluster.process(), connection: 0 };
    match command {
        Command::DeclareQueue(declare) => {
            Command::DeclareQueue(DeclareQueue { owner, live: cluster.live(), ..declare })
        }
        Command::DeclareExchange(declare) => {
            Command::DeclareExchange(DeclareExchange { owner, live: cluster.live(), ..declare })
        }
        Command::Partitions(PartitionCommand::Add { vhost, name, count, .. }) => {
            Command::Partitions(PartitionCommand::Add { vhost, name, count, live: cluster.live() })
        }
        Command::DeclareMqttStateStream { vhost, .. } => {
            Command::DeclareMqttStateStream { vhost, process: owner.process, live: cluster.live() }
        }
        Command::ApplyPolicies { policies, .. } => {
            Command::ApplyPolicies { revision: cluster.catalog().policies().revision() + 1, policies }
        }
        other => other,
    }
}
