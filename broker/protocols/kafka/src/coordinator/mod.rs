//! The handlers for groups and transactions. They check permissions, resolve topics, and call [`warren_coordinator`].
//!
//! - `cluster.rs` gives the coordinator access to the catalog and the streams
//! - `index.rs` connects the other writers of offsets to the coordinator's index
//! - `classic.rs` and `consumer.rs` serve the members of the two group protocols, and `offsets.rs` their offsets
//! - `admin.rs` lists, describes and deletes groups; `transactions.rs` serves transactional producers
//! - `watchdog.rs` wakes producers that wait for a former coordinator

pub(crate) mod admin;
pub(crate) mod classic;
pub(crate) mod cluster;
pub(crate) mod consumer;
pub(crate) mod index;
pub(crate) mod offsets;
pub(crate) mod transactions;
pub(crate) mod watchdog;

use std::collections::BTreeSet;

use warren_broker::operations::Operations;
use warren_broker::ports::Endpoint;
use warren_catalog::{Capability, Command, Verb};
use warren_coordinator::GroupHandle;
use warren_coordinator::group::Client;
use warren_coordinator::limits::MAX_ID_BYTES;
use warren_coordinator::transaction::TransactionHandle;
use warren_kafka::ErrorCode;
use warren_kafka::messages::find_coordinator::{Coordinator, Request, Response};
use warren_types::{NodeId, QueueId};

use crate::error::Failure;
use crate::session::{Call, Session, broker_id};

const GROUP_KEY: i8 = 0;
const TRANSACTION_KEY: i8 = 1;

/// A partition that the user may read.
struct Readable {
    topic: String,
    index: i32,
    stream: QueueId,
}

fn code_of<T>(result: &Result<T, ErrorCode>) -> ErrorCode {
    result.as_ref().err().copied().unwrap_or_default()
}

impl Call {
    fn client(&self) -> Client {
        let host = self.session.info.addresses.map(|(peer, _)| peer.ip().to_string());
        Client { id: self.client_id.clone(), host: host.unwrap_or_default() }
    }
}

impl Session {
    /// Group IDs and transactional IDs are matched against the permissions like the names of queues.
    async fn may(&self, verb: Verb, name: &str) -> bool {
        self.operate(|ops| ops.access.check(ops.catalog, verb, &ops.access.queue(name)).is_ok()).await
    }

    async fn group<'a>(&'a self, id: &'a str, verb: Verb) -> Result<GroupHandle<'a>, ErrorCode> {
        if !(1..=MAX_ID_BYTES).contains(&id.len()) {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }
        let group = self.server.coordinator.group(&self.access.vhost, id);
        self.may(verb, id).await.then_some(group).ok_or(ErrorCode::GROUP_AUTHORIZATION_FAILED)
    }

    async fn transaction<'a>(&'a self, id: &'a str) -> Result<TransactionHandle<'a>, ErrorCode> {
        if !(1..=MAX_ID_BYTES).contains(&id.len()) {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let transaction = self.server.coordinator.transaction(&self.access.vhost, id);
        self.may(Verb::Write, id).await.then_some(transaction).ok_or(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
    }

    /// The streams of a topic's partitions, for each of which the user needs this permission.
    async fn streams_of(&self, topic: &str, indexes: Vec<i32>, verb: Verb) -> Vec<Result<QueueId, ErrorCode>> {
        let topic = self.topic(topic).await;
        let mut streams = Vec::new();
        for index in indexes {
            streams
                .push(self.open(&topic, index, verb).await.map(|stream| stream.id()).map_err(|failure| failure.code));
        }
        streams
    }

    /// The partitions among these streams that the user may read, ordered by topic and index.
    async fn readable(&self, streams: &BTreeSet<QueueId>) -> Vec<Readable> {
        let list = |Operations { catalog, access, .. }: Operations<'_>| {
            let topic_of = |id: &QueueId| catalog.super_stream_of(*id).or(Some(&catalog.queue(*id)?.name));
            let mut all = Vec::new();
            for topic in streams.iter().filter_map(topic_of).collect::<BTreeSet<&str>>() {
                for (index, stream, queue) in catalog.numbered_partitions(&access.vhost, topic) {
                    if streams.contains(&stream) && access.check(catalog, Verb::Read, &queue.resource()).is_ok() {
                        all.push(Readable { topic: topic.to_owned(), index: index as i32, stream });
                    }
                }
            }
            all
        };
        self.operate(list).await
    }

    /// Extends the session of a group's member.
    pub(crate) async fn renew_membership(&self, group: &str, member_id: String) -> Result<(), ErrorCode> {
        self.group(group, Verb::Read).await?.renew(member_id).await
    }

    /// The node that coordinates the virtual host. The first call creates the coordinator stream.
    async fn coordinator_node(&self) -> Result<NodeId, Failure> {
        let broker = self.broker();
        let vhost = &self.access.vhost;
        let unavailable = |reason| Failure::new(ErrorCode::COORDINATOR_NOT_AVAILABLE, reason);
        if self.look_up(|ops| {
            ops.catalog.coordinator_stream(vhost).is_none() && ops.catalog.supports(Capability::StreamState)
        }) {
            let command = Command::DeclareCoordinatorStream {
                vhost: vhost.clone(),
                process: broker.process(),
                live: broker.live(),
            };
            self.propose(command).await.map_err(|failure| unavailable(failure.message))?;
        }
        let leader = self.look_up(|ops| ops.catalog.queue(ops.catalog.coordinator_stream(vhost)?)?.assignment.leader);
        leader.map(|leader| leader.node).ok_or_else(|| unavailable("the coordinator stream has no leader".to_owned()))
    }

    /// Whether this node lists the virtual host's groups and transactions. Clients ask every node.
    async fn is_coordinator(&self) -> Result<bool, ErrorCode> {
        let node = self.coordinator_node().await.map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)?;
        Ok(node == self.broker().process().node)
    }

    async fn coordinator_endpoint(&self, key: &str, key_type: i8) -> Result<Endpoint, Failure> {
        let checked = match key_type {
            GROUP_KEY if self.may(Verb::Configure, key).await => self.group(key, Verb::Configure).await.map(drop),
            GROUP_KEY => self.group(key, Verb::Read).await.map(drop),
            TRANSACTION_KEY => self.transaction(key).await.map(drop),
            _ => {
                return Err(Failure::new(ErrorCode::INVALID_REQUEST, "only groups and transactions have coordinators"));
            }
        };
        checked.map_err(|code| match code {
            ErrorCode::INVALID_GROUP_ID | ErrorCode::INVALID_REQUEST => {
                Failure::new(code, format_args!("an ID has 1 to {MAX_ID_BYTES} bytes"))
            }
            _ => Failure::new(code, format_args!("access to '{key}' refused for user '{}'", self.access.user)),
        })?;
        let mut node = self.coordinator_node().await?;
        if key_type == TRANSACTION_KEY {
            watchdog::delay_lookup(self, key).await;
            node = self.coordinator_node().await?;
        }
        self.endpoints().into_iter().find(|endpoint| endpoint.node == node).ok_or_else(|| {
            Failure::new(ErrorCode::COORDINATOR_NOT_AVAILABLE, "the coordinator's node is down or lacks this listener")
        })
    }
}

pub(crate) async fn find_coordinator(Call { session, version, .. }: Call, request: Request) -> Response {
    let mut coordinators = Vec::new();
    for key in if version < 4 { vec![request.key] } else { request.coordinator_keys } {
        let found = session.coordinator_endpoint(&key, request.key_type).await;
        let (error_code, error_message) = Failure::fields(&found);
        let mut coordinator = Coordinator { key, error_code, error_message, ..Default::default() };
        if let Ok(Endpoint { node, host, port, .. }) = found {
            coordinator = Coordinator { node_id: broker_id(node), host, port: port.into(), ..coordinator };
        }
        coordinators.push(coordinator);
    }
    let Coordinator { error_code, error_message, node_id, host, port, .. } =
        coordinators.first().cloned().unwrap_or_default();
    Response { error_code, error_message, node_id, host, port, coordinators, throttle_time_ms: 0 }
}
