//! Keeps a standby's definitions identical to the active site's. Both describe theirs as the commands
//! that would make them, and the standby proposes the difference. RabbitMQ's file of definitions would
//! lose the types of arguments, and Warren's own policy settings.

use std::collections::BTreeMap;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use warren_broker::monitoring::events;
use warren_catalog::kinds::ExchangeKind;
use warren_catalog::streams::is_stream;
use warren_catalog::topics::{MISSING_PARTITIONS, SuperStreamCommand};
use warren_catalog::{
    Bind, Capability, Command, DeclareExchange, DeclareQueue, Destination, DestinationName, Owner, PartitionCommand,
    Queue, State, standby,
};
use warren_definitions::{policies, refresh};
use warren_service::globals;
use warren_types::{Boot, Incarnation, NodeId, Process};

use crate::Standby;
use crate::error::StandbyError;
use crate::remote::{decode, encode, paths};
use crate::site::{Pair, may_copy};

/// How many commands are proposed together.
const MAX_IN_FLIGHT: usize = 256;

/// Stands for the declaring connection, so that both sites describe the same thing alike.
const NO_OWNER: Owner =
    Owner { process: Process { node: NodeId(0), incarnation: Incarnation(0), boot: Boot(0) }, connection: 0 };

#[derive(Debug, Serialize, Deserialize)]
struct Request {
    /// The number of the cluster that the standby follows.
    cluster: u64,
    /// The version of the standby's catalog.
    version: u32,
    own_policies: bool,
    /// Of the standby's definitions. Nothing is sent if it is that of the active site's, too.
    digest: Vec<u8>,
}

/// The rank of a definition, above those that it needs, and its identity within that rank.
type Key = (u8, Vec<u8>);
type Definitions = BTreeMap<Key, Command>;

/// `None` for commands that define nothing that is copied. Another site cannot have these proposed.
fn key(command: &Command, own_policies: bool) -> Option<Key> {
    let (rank, name) = match command {
        Command::PutVhost { name } => (0, encode(name)),
        Command::PutUser { name, .. } => (1, encode(name)),
        Command::SetPermissions { user, vhost, .. } => (2, encode(&(user, vhost))),
        Command::SetTopicPermissions { user, vhost, exchange, .. } => (3, encode(&(user, vhost, exchange))),
        Command::ApplyPolicies { .. } if !own_policies => (4, encode(&())),
        Command::DeclareExchange(DeclareExchange { vhost, name, .. }) => (5, encode(&(vhost, name))),
        Command::DeclareQueue(DeclareQueue { vhost, name, .. }) => (6, encode(&(vhost, name))),
        Command::Bind(bind) => (7, encode(bind)),
        Command::SetParameter { key, .. } => {
            let is_policy = [policies::COMPONENT, policies::OPERATORS].contains(&key.component.as_str());
            let is_name = key.vhost.is_empty() && key.name == globals::CLUSTER_NAME;
            if key.component == standby::COMPONENT || is_name || is_policy && own_policies {
                return None;
            }
            (8, encode(key))
        }
        Command::LimitVhost { name, .. } | Command::LimitVhostWithQuota { name, .. } => (9, encode(name)),
        Command::LimitUser { name, .. } | Command::LimitUserWithQuota { name, .. } => (10, encode(name)),
        Command::Partitions(PartitionCommand::Add { vhost, name, .. }) => (11, encode(&(vhost, name))),
        Command::DeclareMqttStateStream { vhost, .. } => (12, encode(vhost)),
        // A site with its own policies also decides its own replication.
        Command::SuperStream(SuperStreamCommand::Resize { vhost, name, .. }) if !own_policies => {
            (13, encode(&(vhost, name)))
        }
        _ => return None,
    };
    Some((rank, name.ok()?))
}

fn keyed(commands: Vec<Command>, own_policies: bool) -> Definitions {
    commands.into_iter().filter_map(|command| Some((key(&command, own_policies)?, command))).collect()
}

fn digest_of(definitions: &Definitions) -> Result<Vec<u8>, StandbyError> {
    Ok(digest(&SHA256, &encode(definitions)?).as_ref().to_vec())
}

/// The commands that would make a catalog's definitions.
fn describe(catalog: &State) -> Vec<Command> {
    let mut all = vec![Command::ApplyPolicies { revision: 0, policies: catalog.policies().iter().cloned().collect() }];
    // Other queues end with their node or their connection.
    let lasting = |id| catalog.queue(id).filter(|queue: &&Queue| queue.durable && queue.exclusive.is_none());
    let parameters = catalog.parameters().iter().filter(|(key, _)| {
        key.component != warren_catalog::pause::COMPONENT
            || catalog.queue_named(&key.vhost, &key.name).is_ok_and(|(id, _)| lasting(id).is_some())
    });
    all.extend(parameters.map(|(key, value)| Command::SetParameter { key: key.clone(), value: value.to_owned() }));
    for (name, known) in catalog.users() {
        let user = || name.to_owned();
        all.push(Command::PutUser {
            name: user(),
            password_hash: known.password_hash.clone(),
            tags: known.tags.clone(),
        });
        all.push(known.limits.command(user()));
        for (vhost, permissions) in known.permissions.clone() {
            all.push(Command::SetPermissions { user: user(), vhost, permissions });
        }
        for (vhost, exchanges) in &known.topics {
            for (exchange, permissions) in exchanges.clone() {
                all.push(Command::SetTopicPermissions { user: user(), vhost: vhost.clone(), exchange, permissions });
            }
        }
    }
    for (vhost, known) in catalog.vhosts() {
        all.push(Command::PutVhost { name: vhost.to_owned() });
        all.push(known.limits.command(vhost.to_owned()));
        all.extend(catalog.mqtt_state_stream(vhost).map(|_| Command::DeclareMqttStateStream {
            vhost: vhost.to_owned(),
            process: NO_OWNER.process,
            live: Vec::new(),
        }));
        let declared = known.exchanges.iter().filter(|(name, _)| !name.is_empty() && !name.starts_with("amq."));
        all.extend(declared.map(|(name, exchange)| {
            Command::DeclareExchange(DeclareExchange {
                vhost: vhost.to_owned(),
                name: name.clone(),
                kind: exchange.kind,
                durable: exchange.durable,
                auto_delete: exchange.auto_delete,
                internal: exchange.internal,
                arguments: exchange.arguments.clone(),
                owner: NO_OWNER,
                live: Vec::new(),
            })
        }));
        all.extend(known.queues.values().copied().filter_map(lasting).map(|queue| {
            Command::DeclareQueue(DeclareQueue {
                vhost: vhost.to_owned(),
                name: queue.name.clone(),
                server_named: queue.name.starts_with("amq."),
                durable: true,
                exclusive: false,
                auto_delete: queue.auto_delete,
                arguments: (*queue.arguments).clone(),
                owner: NO_OWNER,
                live: Vec::new(),
            })
        }));
        all.extend(known.queues.values().copied().filter_map(lasting).filter_map(|queue| {
            let replicas = Some(queue.assigned_size()?);
            let resize = SuperStreamCommand::Resize { vhost: vhost.to_owned(), name: queue.name.clone(), replicas };
            Some(Command::SuperStream(resize))
        }));
        all.extend(known.queues.iter().filter_map(|(name, id)| {
            let vhost = vhost.to_owned();
            let name = name.clone();
            let count = catalog.partitioning(*id).count();
            (count > 1).then(|| Command::Partitions(PartitionCommand::Add { vhost, name, count, live: Vec::new() }))
        }));
        all.extend(catalog.bindings(vhost).filter_map(|(source, binding)| {
            let destination = match &binding.destination {
                Destination::Exchange(name) => DestinationName::Exchange(name.clone()),
                Destination::Queue(id) => DestinationName::Queue(lasting(*id)?.name.clone()),
            };
            Some(Command::Bind(Bind {
                vhost: vhost.to_owned(),
                exchange: source.to_owned(),
                destination,
                routing_key: binding.routing_key.clone(),
                arguments: binding.arguments.clone(),
                owner: NO_OWNER,
            }))
        }));
    }
    all
}

/// The command that removes a definition, unless it goes with something else.
fn removal(catalog: &State, definition: Command) -> Option<Command> {
    Some(match definition {
        Command::PutVhost { name } => Command::DeleteVhost { name },
        Command::PutUser { name, .. } => Command::DeleteUser { name },
        Command::SetPermissions { user, vhost, .. } => Command::ClearPermissions { user, vhost },
        Command::SetTopicPermissions { user, vhost, exchange, .. } => {
            Command::ClearTopicPermissions { user, vhost, exchange: Some(exchange) }
        }
        Command::DeclareExchange(DeclareExchange { vhost, name, .. }) => {
            Command::DeleteExchange { vhost, name, if_unused: false }
        }
        Command::DeclareQueue(DeclareQueue { vhost, name, .. })
        | Command::Partitions(PartitionCommand::Add { vhost, name, .. }) => {
            Command::DeleteQueue { queue: catalog.queue_named(&vhost, &name).ok()?.0, compared: None }
        }
        Command::DeclareMqttStateStream { vhost, .. } => {
            Command::DeleteQueue { queue: catalog.mqtt_state_stream(&vhost)?, compared: None }
        }
        Command::SuperStream(SuperStreamCommand::Resize { vhost, name, .. }) => {
            Command::SuperStream(SuperStreamCommand::Resize { vhost, name, replicas: None })
        }
        Command::Bind(bind) => Command::Unbind(bind),
        Command::SetParameter { key, .. } => Command::ClearParameter { key },
        _ => return None,
    })
}

/// Whether an object has to be deleted before it can get the wanted definition.
fn must_replace(own: &Command, wanted: &Command) -> bool {
    use PartitionCommand::Add;
    match (own, wanted) {
        (Command::DeclareQueue(_) | Command::DeclareExchange(_), _) => own != wanted,
        (Command::Partitions(Add { count, .. }), Command::Partitions(Add { count: wanted, .. })) => count > wanted,
        _ => false,
    }
}

/// The command that changes a definition in place, so that the standby keeps its copy of a stream's messages, and the
/// bindings of a super stream.
fn alteration(catalog: &State, own: &Command, wanted: &Command) -> Option<Command> {
    let command = match (own, wanted) {
        (Command::DeclareQueue(own), Command::DeclareQueue(wanted))
            if catalog.supports(Capability::SuperStreamCommands)
                && is_stream(&own.arguments)
                && is_stream(&wanted.arguments) =>
        {
            let streams = vec![(wanted.name.clone(), wanted.arguments.clone())];
            SuperStreamCommand::SetArguments { vhost: wanted.vhost.clone(), streams }
        }
        (Command::DeclareExchange(own), Command::DeclareExchange(wanted))
            if catalog.supports(Capability::MissingPartitions) && wanted.kind == ExchangeKind::Direct =>
        {
            let mut own = own.clone();
            let mut wanted = wanted.clone();
            own.arguments.remove(MISSING_PARTITIONS);
            let missing = wanted.arguments.remove(MISSING_PARTITIONS);
            (own == wanted).then_some(SuperStreamCommand::SetMissing {
                vhost: wanted.vhost,
                name: wanted.name,
                missing,
            })?
        }
        _ => return None,
    };
    Some(Command::SuperStream(command))
}

/// The commands that make `own` like `wanted`, in phases. Objects that a removal deletes implicitly, such
/// as the bindings of a replaced queue, are recreated in the next round.
fn difference(catalog: &State, own: &Definitions, wanted: &Definitions) -> Vec<Vec<Command>> {
    let mut phases = BTreeMap::<i16, Vec<Command>>::new();
    for (key, definition) in own {
        if wanted
            .get(key)
            .is_none_or(|wanted| must_replace(definition, wanted) && alteration(catalog, definition, wanted).is_none())
        {
            // Users go last, so that some administrator can always log in.
            let phase = if matches!(definition, Command::PutUser { .. }) { i16::MAX } else { -1 - i16::from(key.0) };
            phases.entry(phase).or_default().extend(removal(catalog, definition.clone()));
        }
    }
    for (key, definition) in wanted.iter().filter(|(key, definition)| own.get(key) != Some(definition)) {
        let altered = own.get(key).and_then(|own| alteration(catalog, own, definition));
        phases.entry(key.0.into()).or_default().push(altered.unwrap_or_else(|| definition.clone()));
    }
    phases.into_values().collect()
}

impl Standby {
    /// Answers a standby's request for this site's definitions. Both are in the binary format between sites.
    ///
    /// # Errors
    /// The request is malformed, or this site must not be copied by the requester.
    pub fn definitions(&self, request: &[u8]) -> Result<Vec<u8>, StandbyError> {
        let Request { cluster, version, own_policies, digest } = decode(request)?;
        may_copy(self, cluster)?;
        if version < self.cluster.catalog().version() {
            return Err(StandbyError::StandbyOutdated);
        }
        let described = describe(&self.cluster.catalog());
        let definitions = keyed(described, own_policies);
        encode(&(digest_of(&definitions)? != digest).then(|| definitions.into_values().collect::<Vec<_>>()))
    }
}

/// Copies the active site's definitions. Returns whether they were already identical.
pub(crate) async fn copy(pair: Pair<'_>) -> Result<bool, StandbyError> {
    let Pair { service, site, other, remote } = pair;
    let (described, version) = {
        let catalog = service.cluster.catalog();
        // A difference could delete them before they are handed over.
        if catalog.whole_queues().any(|(id, _)| id.0 < site.first_copy) {
            return Ok(false);
        }
        (describe(&catalog), catalog.version())
    };
    let own = keyed(described, site.own_policies);
    let request =
        Request { cluster: other.site.number, version, own_policies: site.own_policies, digest: digest_of(&own)? };
    let Some(wanted) = remote.ask(paths::DEFINITIONS, &request).await? else { return Ok(true) };
    let wanted = keyed(wanted, site.own_policies);
    let phases = difference(&service.cluster.catalog(), &own, &wanted);
    // One definition that is refused must not keep out the others.
    let mut outcome = Ok(phases.is_empty());
    for phase in phases {
        outcome = propose(pair, phase).await.and(outcome);
    }
    outcome
}

/// Proposes commands whose order does not matter, for as long as this site follows.
pub(crate) async fn propose(Pair { service, site, .. }: Pair<'_>, commands: Vec<Command>) -> Result<(), StandbyError> {
    let mut outcome = Ok(());
    for some in commands.chunks(MAX_IN_FLIGHT) {
        let guarded = some.iter().map(|command| site.guard(service, refresh(&*service.cluster, command.clone())));
        let propose = |command| service.cluster.propose(events::BROKER, command);
        let proposed: JoinSet<_> =
            guarded.collect::<Result<Vec<_>, _>>()?.into_iter().map(propose).map(warren_tasks::inherited).collect();
        outcome = outcome.and(proposed.join_all().await.into_iter().try_for_each(|done| done.map(drop)));
    }
    Ok(outcome?)
}
