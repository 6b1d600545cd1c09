//! `join_cluster`: finds the other node, proves that this node holds no message, and replaces this node's data with the
//! other's address. The next start joins the cluster like any node with a new disk.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use warren_catalog::{State, resolve_node};
use warren_config::Config;
use warren_http_client::model::Operated;
use warren_membership::{NodeInfo, probe, stored_catalog};
use warren_replication::recovery::Recovery;
use warren_store::{Database, DirectoryLock, LogStore, StoreError, StoredQueue};
use warren_trust::Trust;
use warren_types::QueueId;

use super::record::{FILE, Record};
use super::{LifecycleError, configure, ports, refused_join, reset};
use crate::settings;

/// How long the other node may take to start. Scripts often start all nodes at the same time.
const FIND_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A node that has answered, and trusts this one.
pub(super) struct Found {
    /// Its membership address, with the host as the operator wrote it.
    seed: String,
    /// The address at which it has answered.
    at: SocketAddr,
    info: NodeInfo,
}

impl Found {
    /// The record with which a node joins this one, given that node's record so far.
    fn record(self, before: Record) -> Record {
        let NodeInfo { name, public_name, cluster, cluster_id, .. } = self.info;
        let Record { mut members, port, .. } = before;
        members.extend(cluster_id.map(|_| name));
        Record {
            name: Some(if public_name.is_empty() { cluster.clone() } else { public_name }),
            gossip_name: Some(cluster),
            joined: Some(self.seed),
            found_cluster: cluster_id.is_some(),
            peers: Vec::new(),
            members,
            port,
        }
    }
}

/// Why a node was not found.
enum Absent {
    /// It may still be starting.
    Yet(String),
    /// Waiting does not help.
    Refused(String),
}

pub(super) async fn run(mut config: Config, other: &str, lock: &DirectoryLock) -> Result<Operated, LifecycleError> {
    let data = config.node.data.clone();
    reset::finish_erasing(&data, lock)?;
    let before = Record::read(&data)?;
    let _ports = configure(&mut config).await?;
    refused_join::note(&config, other)?;
    let database = reset::open(&config)?;
    let found = check(&config, other, &database, lock).await;
    reset::close(database, lock).await?;
    let Some(found) = found? else { return Ok(Operated::Unchanged) };
    reset::replace(&data, &found.record(before), lock)?;
    Ok(Operated::Done)
}

/// Before the first start after `join_cluster`: follows the named node if it has joined another cluster since.
pub(super) async fn refresh(config: &Config) -> Result<(), LifecycleError> {
    let stored = Record::read(&config.node.data)?;
    let Some((other, trust)) = stored.joined.as_ref().zip(trust(config).ok()) else { return Ok(()) };
    match look_for(other, &trust).await {
        Ok(found) if found.info.cluster_id.is_some() => found.record(stored).write(&config.node.data, FILE),
        // The start waits for the node, and reports that.
        _ => Ok(()),
    }
}

/// The node to join, if this node's data may be deleted. `None` if both are in the same cluster already.
async fn check(
    config: &Config,
    other: &str,
    database: &Arc<Database>,
    lock: &DirectoryLock,
) -> Result<Option<Found>, LifecycleError> {
    let catalog = stored_catalog(database)?;
    let cluster = database.cluster()?;
    let peers: Vec<&str> = catalog.nodes().map(|node| &*node.name).filter(|name| *name != config.node.name).collect();
    // Scripts repeat the command at every start, when the other member may be down.
    if resolve_node(peers.iter().copied(), other).is_some() {
        let answer = look_for(other, &trust(config)?).await;
        if answer.ok().and_then(|found| found.info.cluster_id).is_none_or(|theirs| Some(theirs) == cluster) {
            return Ok(None);
        }
    }
    let found = find(config, other).await?;
    if cluster.is_some() && found.info.cluster_id == cluster {
        return Ok(None);
    }
    if !peers.is_empty() {
        return Err(LifecycleError::Refused(format!(
            "this node is in another cluster, with {}. Leave it first with `rabbitmqctl stop_app` and `rabbitmqctl reset`",
            peers.join(", ")
        )));
    }
    match first_holder(database, &catalog)?.or(lock.aside()?.first().map(|file| file.display().to_string())) {
        Some(holder) => Err(LifecycleError::Refused(format!(
            "joining would delete this node's messages, such as those in {holder}. Consume or move them first, or \
             delete them with `rabbitmqctl stop_app` and `rabbitmqctl reset`"
        ))),
        None => Ok(Some(found)),
    }
}

/// Names a queue that may hold a message. Streams, scheduled and retained messages are in queues too.
fn first_holder(database: &Database, catalog: &State) -> Result<Option<String>, StoreError> {
    database.check_age(0)?;
    let name = |id: QueueId| match catalog.queue(id) {
        Some(queue) => format!("queue '{}' in vhost '{}'", queue.name, queue.vhost),
        None => format!("queue {id}"),
    };
    for stored in database.recover()? {
        if !is_empty(database, &stored)? {
            return Ok(Some(name(stored.queue)));
        }
    }
    Ok(None)
}

/// Whether the queue's whole log is readable, and leaves no message.
fn is_empty(database: &Database, stored: &StoredQueue) -> Result<bool, StoreError> {
    let Ok(mut recovery) = Recovery::new(stored.queue, stored.epoch, stored.checkpoint.clone()) else {
        return Ok(false);
    };
    let mut is_readable = true;
    database.entries(stored.queue, recovery.first(), &mut |index, entry| {
        is_readable = is_readable && recovery.push(index, entry).is_ok();
        Ok(())
    })?;
    Ok(is_readable && recovery.state_at_end().is_some_and(|state| state.live().is_empty()))
}

fn trust(config: &Config) -> Result<Trust, LifecycleError> {
    if let Some(obstacle) = &config.cluster.joining.obstacle {
        return Err(LifecycleError::Refused(format!("cannot connect to other nodes: {obstacle}")));
    }
    settings::trust(config).map_err(|error| LifecycleError::Refused(format!("cluster.secret-file: {error}")))
}

/// Waits until the node `other` answers. It is a node name, or a membership address.
pub(super) async fn find(config: &Config, other: &str) -> Result<Found, LifecycleError> {
    let trust = trust(config)?;
    let deadline = Instant::now() + FIND_TIMEOUT;
    loop {
        let verified = async {
            let found = look_for(other, &trust).await.map_err(Absent::Yet)?;
            verify(config, found.at, &found.info).await.map(|()| found)
        };
        match verified.await {
            Ok(found) => return Ok(found),
            Err(Absent::Yet(_)) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            Err(Absent::Yet(why) | Absent::Refused(why)) => {
                return Err(LifecycleError::Refused(format!("cannot join {other}: {why}")));
            }
        }
    }
}

async fn look_for(other: &str, trust: &Trust) -> Result<Found, String> {
    let address = other.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let (host, mut rounds) = match address {
        Some((host, port)) => (host, vec![vec![port]]),
        // Most hosts have one node, so the other ports are tried only if the first is not the right one.
        None => {
            let host = other.split_once('@').map_or(other, |(_, host)| host);
            (host, vec![ports::range().skip(1).collect(), vec![ports::range().start]])
        }
    };
    let addresses = lookup_host(format!("{host}:0")).await.map_err(|error| format!("{host}: {error}"))?;
    let addresses: Vec<SocketAddr> = addresses.collect();
    let mut names = Vec::new();
    let mut rejection = None;
    while let Some(round) = rounds.pop() {
        let all = round.iter().flat_map(|port| addresses.iter().map(|at| SocketAddr::new(at.ip(), *port)));
        let greetings: JoinSet<_> = all.map(|at| greet(at, trust.clone())).map(warren_tasks::inherited).collect();
        for (at, greeting) in greetings.join_all().await.into_iter().flatten() {
            match greeting {
                Ok(info) if address.is_some() || is_named(&info.name, other) => {
                    return Ok(Found { seed: format!("{host}:{}", at.port()), at, info });
                }
                Ok(info) => names.push(info.name),
                Err(why) => rejection = Some(format!("{at}: {why}")),
            }
        }
    }
    Err(match rejection {
        Some(why) => format!("{why}. Both nodes need the same cookie or cluster secret"),
        None if !names.is_empty() => format!("only {} answered on {host}", names.join(" and ")),
        None => format!(
            "no node answers on {host} at port {}. Check that its broker runs, that it has the same strong cookie \
             (its log says so), and that no firewall blocks the port",
            address.map_or(ports::range().start, |(_, port)| port)
        ),
    })
}

/// `None` if the port is closed.
async fn greet(at: SocketAddr, trust: Trust) -> Option<(SocketAddr, Result<NodeInfo, String>)> {
    timeout(CONNECT_TIMEOUT, TcpStream::connect(at)).await.ok()?.ok()?;
    let greeting = probe(&at.to_string(), &trust).await.map_err(|error| error.to_string());
    Some((at, greeting.and_then(|info| info.ok_or_else(|| "the node runs an earlier release".to_owned()))))
}

/// Whether two node names are equal, if one of them may lack the domain of its host.
fn is_named(name: &str, given: &str) -> bool {
    let extends = |long: &str, short| long.strip_prefix(short).is_some_and(|domain: &str| domain.starts_with('.'));
    resolve_node([name], given).is_some() || extends(name, given) || extends(given, name)
}

/// Checks that the next start can join the node that has answered at `at`.
async fn verify(config: &Config, at: SocketAddr, info: &NodeInfo) -> Result<(), Absent> {
    if info.name == config.node.name {
        return Err(Absent::Refused("it has the same name as this node".to_owned()));
    }
    if config.membership.listen.ip().is_loopback() && !at.ip().is_loopback() {
        let why = "this node listens for peers only on the loopback interface; give it a name such as rabbit@HOST, or \
                   set peer.listen and membership.listen";
        return Err(Absent::Refused(why.to_owned()));
    }
    // Two nodes that join each other would wait forever. With configured seeds, this node may help to form the cluster.
    let can_form = !config.cluster.seeds.is_empty() && !config.cluster.joining.joins_only;
    if info.cluster_id.is_none() && !info.public_name.is_empty() && !can_form {
        return Err(Absent::Yet("it has not formed or joined a cluster yet".to_owned()));
    }
    if let Some(advertised) = info.peer.parse::<SocketAddr>().ok().filter(|peer| peer.ip() != at.ip())
        && !matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(advertised)).await, Ok(Ok(_)))
    {
        return Err(Absent::Yet(format!(
            "it answers at {at}, but advertises {advertised}, which this node cannot reach. Its host name must resolve \
             to the same address on both machines"
        )));
    }
    Ok(())
}
