//! Keeps a standby's definitions like those of the active site. Both describe theirs as the commands
//! that would make them, and the standby proposes the difference. RabbitMQ's file of definitions would
//! lose the types of arguments, and what only Warren's policies say.

use std::collections::BTreeMap;

use axum::extract::State as Shared;
use bytes::Bytes;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use warren_broker::{events, standby};
use warren_catalog::{Bind, Command, DeclareExchange, DeclareQueue, Destination, DestinationName, Owner, Queue, State};
use warren_replication::types::{Boot, Incarnation, NodeId, Process};

use super::remote::{decode, encode};
use super::site::{Pair, may_copy};
use super::{DEFINITIONS, conflict};
use crate::definitions::current;
use crate::{Api, ApiError, parameters, policies};

/// How many commands are proposed together.
const AT_ONCE: usize = 256;

/// Stands for the declaring connection, so that both sites describe the same thing alike.
const NOBODY: Owner =
    Owner { process: Process { node: NodeId(0), incarnation: Incarnation(0), boot: Boot(0) }, connection: 0 };

#[derive(Debug, Serialize, Deserialize)]
struct Question {
    /// The number of the cluster that the standby follows.
    cluster: u64,
    /// The version of the standby's catalog.
    version: u32,
    own_policies: bool,
    /// Of the standby's definitions. Nothing is sent if it is that of the active site's, too.
    digest: Vec<u8>,
}

/// The rank of a definition, above those that it needs, and what tells it from others of that rank.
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
            let is_name = key.vhost.is_empty() && key.name == parameters::CLUSTER_NAME;
            if key.component == standby::COMPONENT || is_name || is_policy && own_policies {
                return None;
            }
            (8, encode(key))
        }
        Command::LimitVhost { name, .. } => (9, encode(name)),
        Command::LimitUser { name, .. } => (10, encode(name)),
        _ => return None,
    };
    Some((rank, name.ok()?))
}

fn keyed(commands: Vec<Command>, own_policies: bool) -> Definitions {
    commands.into_iter().filter_map(|command| Some((key(&command, own_policies)?, command))).collect()
}

fn digest_of(definitions: &Definitions) -> Result<Vec<u8>, ApiError> {
    Ok(digest(&SHA256, &encode(definitions)?).as_ref().to_vec())
}

/// The commands that would make a catalog's definitions.
fn describe(catalog: &State) -> Vec<Command> {
    let mut all = vec![Command::ApplyPolicies { revision: 0, policies: catalog.policies().iter().cloned().collect() }];
    let parameters = catalog.parameters().iter();
    all.extend(parameters.map(|(key, value)| Command::SetParameter { key: key.clone(), value: value.to_owned() }));
    for (name, known) in catalog.users() {
        let user = || name.to_owned();
        all.push(Command::PutUser {
            name: user(),
            password_hash: known.password_hash.clone(),
            tags: known.tags.clone(),
        });
        all.push(Command::LimitUser { name: user(), limits: known.limits });
        for (vhost, permissions) in known.permissions.clone() {
            all.push(Command::SetPermissions { user: user(), vhost, permissions });
        }
        for (vhost, exchanges) in &known.topics {
            for (exchange, permissions) in exchanges.clone() {
                all.push(Command::SetTopicPermissions { user: user(), vhost: vhost.clone(), exchange, permissions });
            }
        }
    }
    // Other queues end with their node or their connection.
    let lasting = |id| catalog.queue(id).filter(|queue: &&Queue| queue.durable && queue.exclusive.is_none());
    for (vhost, known) in catalog.vhosts() {
        all.push(Command::PutVhost { name: vhost.to_owned() });
        all.push(Command::LimitVhost { name: vhost.to_owned(), limits: known.limits });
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
                owner: NOBODY,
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
                owner: NOBODY,
                live: Vec::new(),
            })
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
                owner: NOBODY,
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
        Command::DeclareQueue(DeclareQueue { vhost, name, .. }) => {
            Command::DeleteQueue { queue: catalog.queue_named(&vhost, &name).ok()?.0, compared: None }
        }
        Command::Bind(bind) => Command::Unbind(bind),
        Command::SetParameter { key, .. } => Command::ClearParameter { key },
        _ => return None,
    })
}

/// The commands that make `own` like `wanted`, in phases. What a removal takes with it, such as the
/// bindings of a queue that is replaced, comes back with the next difference.
fn difference(catalog: &State, own: &Definitions, wanted: &Definitions) -> Vec<Vec<Command>> {
    let mut phases = BTreeMap::<i16, Vec<Command>>::new();
    for (key, definition) in own {
        let is_fixed = matches!(definition, Command::DeclareQueue(_) | Command::DeclareExchange(_));
        if wanted.get(key).is_none_or(|wanted| is_fixed && wanted != definition) {
            // Users go last, so that some administrator can always log in.
            let phase = if matches!(definition, Command::PutUser { .. }) { i16::MAX } else { -1 - i16::from(key.0) };
            phases.entry(phase).or_default().extend(removal(catalog, definition.clone()));
        }
    }
    for (key, definition) in wanted.iter().filter(|(key, definition)| own.get(key) != Some(definition)) {
        phases.entry(key.0.into()).or_default().push(definition.clone());
    }
    phases.into_values().collect()
}

/// The active site's answer.
pub(super) async fn show(Shared(api): Shared<Api>, body: Bytes) -> Result<Vec<u8>, ApiError> {
    let Question { cluster, version, own_policies, digest } = decode(&body)?;
    may_copy(&api, cluster)?;
    if version < api.cluster.catalog().version() {
        return Err(conflict("it runs a later version of Warren: upgrade all nodes of the standby"));
    }
    let described = describe(&api.cluster.catalog());
    let definitions = keyed(described, own_policies);
    encode(&(digest_of(&definitions)? != digest).then(|| definitions.into_values().collect::<Vec<_>>()))
}

/// Takes in the active site's definitions. Returns whether they were the same already.
pub(super) async fn copy(pair: Pair<'_>) -> Result<bool, ApiError> {
    let Pair { api, site, other, remote } = pair;
    let (described, version) = {
        let catalog = api.cluster.catalog();
        // A difference could delete them before they are handed over.
        if catalog.queues().any(|(id, _)| id.0 < site.first_copy) {
            return Ok(false);
        }
        (describe(&catalog), catalog.version())
    };
    let own = keyed(described, site.own_policies);
    let question =
        Question { cluster: other.site.number, version, own_policies: site.own_policies, digest: digest_of(&own)? };
    let Some(wanted) = remote.ask(DEFINITIONS, &question).await? else { return Ok(true) };
    let wanted = keyed(wanted, site.own_policies);
    let phases = difference(&api.cluster.catalog(), &own, &wanted);
    // One definition that is refused must not keep out the others.
    let mut outcome = Ok(phases.is_empty());
    for phase in phases {
        outcome = propose(pair, phase).await.and(outcome);
    }
    outcome
}

/// Proposes commands whose order does not matter, for as long as this site follows.
pub(super) async fn propose(Pair { api, site, .. }: Pair<'_>, commands: Vec<Command>) -> Result<(), ApiError> {
    let mut outcome = Ok(());
    for some in commands.chunks(AT_ONCE) {
        site.still_holds(api)?;
        let propose = |command: &Command| api.cluster.propose(events::BROKER, current(&*api.cluster, command.clone()));
        let proposed: JoinSet<_> = some.iter().map(propose).collect();
        outcome = outcome.and(proposed.join_all().await.into_iter().try_for_each(|done| done.map(drop)));
    }
    Ok(outcome?)
}
