//! Metadata and DescribeCluster.

use std::collections::HashSet;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use warren_broker::operations::{Operations, Partition, Topic};
use warren_broker::ports::Endpoint;
use warren_catalog::{Capability, Verb};
use warren_kafka::messages::{create_topics, describe_cluster, metadata};
use warren_kafka::{ErrorCode, Uuid};

use crate::error::Failure;
use crate::session::{Call, Session, broker_id, check_visible};
use crate::{admin, exchange, virtual_broker};

/// The bits of Kafka's ACL operations that each permission grants: read; write; and create, delete, alter and alter
/// configs. Each also grants describe and describe configs.
const OPERATIONS: [(Verb, i32); 3] =
    [(Verb::Read, 1 << 3), (Verb::Write, 1 << 4), (Verb::Configure, 1 << 5 | 1 << 6 | 1 << 7 | 1 << 11)];
const DESCRIBE: i32 = 1 << 8 | 1 << 10;
/// Every user may describe the cluster and write idempotently.
const CLUSTER_OPERATIONS: i32 = DESCRIBE | 1 << 12;

fn cluster_id(session: &Session) -> String {
    let number = session.broker().cluster_number().to_be_bytes();
    // The prefix keeps the ID from starting with a hyphen, which command lines would read as an option.
    URL_SAFE_NO_PAD.encode([*b"warren\0\0", number].concat())
}

/// Any node serves administrative requests, so clients are pointed to one that they can already reach.
fn controller_id(session: &Session) -> i32 {
    broker_id(session.broker().process().node)
}

fn rack(endpoint: &Endpoint) -> Option<String> {
    Some(endpoint.zone.clone()).filter(|zone| !zone.is_empty())
}

pub(crate) async fn metadata(
    Call { session, version, client_id, .. }: Call,
    request: metadata::Request,
) -> metadata::Response {
    let view = View::new(&session, &request);
    let mut topics = Vec::new();
    match request.topics.as_ref().filter(|named| version > 0 || !named.is_empty()) {
        None => {
            for topic in session.look_up(|ops| ops.topics()) {
                topics.extend(session.operate(|ops| view.describe(ops, &topic)).await.ok());
            }
        }
        Some(named) => {
            let mut seen = HashSet::new();
            for wanted in named.iter().filter(|wanted| seen.insert((&wanted.name, wanted.topic_id))) {
                topics.push(view.find(wanted).await.unwrap_or_else(|failure| metadata::Topic {
                    error_code: failure.code,
                    name: wanted.name.clone().or_else(|| (version < 12).then(String::new)),
                    topic_id: wanted.topic_id,
                    ..Default::default()
                }));
            }
        }
    }
    let broker = |endpoint: &Endpoint| metadata::Broker {
        node_id: broker_id(endpoint.node),
        host: endpoint.host.clone(),
        port: endpoint.port.into(),
        rack: rack(endpoint),
    };
    let mut response = metadata::Response {
        brokers: view.endpoints.iter().map(broker).collect(),
        cluster_id: Some(cluster_id(&session)),
        controller_id: controller_id(&session),
        topics,
        ..Default::default()
    };
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = CLUSTER_OPERATIONS;
    }
    if virtual_broker::is_needed_by(&client_id) && session.broker().catalog().supports(Capability::VirtualBroker) {
        virtual_broker::add(&mut response, broker_id(session.broker().process().node));
    }
    response
}

/// Describes topics for one request.
pub(crate) struct View<'a> {
    session: &'a Session,
    request: &'a metadata::Request,
    endpoints: Vec<Endpoint>,
}

impl<'a> View<'a> {
    pub(crate) fn new(session: &'a Session, request: &'a metadata::Request) -> Self {
        Self { session, request, endpoints: session.endpoints() }
    }

    pub(crate) async fn find(&self, wanted: &metadata::RequestTopic) -> Result<metadata::Topic, Failure> {
        let session = self.session;
        let name = wanted.name.as_deref().unwrap_or_default();
        if let Some(exchange) = exchange::find(session, name, wanted.topic_id) {
            return self.describe_exchange(&exchange).await;
        }
        let topic = match session.topic_by_name_or_id(name, wanted.topic_id).await {
            Err(missing) if wanted.topic_id == Uuid::default() => self.create(name, missing).await?,
            found => found?,
        };
        session.operate(|ops| self.describe(ops, &topic)).await
    }

    /// Creates a missing topic if both sides want that.
    async fn create(&self, name: &str, missing: Failure) -> Result<Topic, Failure> {
        let session = self.session;
        // As in Kafka, a user without any permission for a name does not learn whether the topic exists.
        let may = |ops: Operations<'_>, verb| ops.access.check(ops.catalog, verb, &ops.access.queue(name));
        session
            .operate(|ops| {
                may(ops, Verb::Read).or_else(|_| may(ops, Verb::Write)).or_else(|_| may(ops, Verb::Configure))
            })
            .await?;
        admin::check_name(name)?;
        if !session.has_lease() {
            return Err(Failure { code: ErrorCode::LEADER_NOT_AVAILABLE, ..missing });
        }
        if !(session.server.config.auto_create_topics && self.request.allow_auto_topic_creation)
            || exchange::is_named(name)
        {
            return Err(missing);
        }
        let created =
            admin::create(session, &create_topics::Topic { name: name.to_owned(), ..Default::default() }, false).await;
        session.topic(name).await.map_err(|missing| match created.err() {
            // A queue or an exchange has the name.
            Some(failure) if failure.code == ErrorCode::TOPIC_ALREADY_EXISTS => {
                Failure { code: ErrorCode::INVALID_TOPIC_EXCEPTION, ..failure }
            }
            Some(failure) if failure.code != ErrorCode::REQUEST_TIMED_OUT => failure,
            _ => Failure { code: ErrorCode::LEADER_NOT_AVAILABLE, ..missing },
        })
    }

    fn describe(&self, ops: Operations<'_>, topic: &Topic) -> Result<metadata::Topic, Failure> {
        check_visible(ops, topic)?;
        let partition = |number: usize| match topic.partition(number) {
            Some(partition) => self.partition(topic.id, number as i32, partition),
            None => metadata::Partition {
                error_code: ErrorCode::LEADER_NOT_AVAILABLE,
                partition_index: number as i32,
                leader_id: -1,
                leader_epoch: -1,
                ..Default::default()
            },
        };
        let mut described = metadata::Topic {
            name: Some(topic.name.clone()),
            topic_id: self.session.uuid(topic.id),
            partitions: (0..topic.partition_count()).map(partition).collect(),
            ..Default::default()
        };
        if self.request.include_topic_authorized_operations {
            let granted = OPERATIONS.iter().filter(|(verb, _)| ops.check_topic(topic, *verb).is_ok());
            described.topic_authorized_operations = granted.fold(DESCRIBE, |all, (_, bits)| all | bits);
        }
        Ok(described)
    }

    fn partition(&self, topic: u64, index: i32, partition: &Partition) -> metadata::Partition {
        let is_listening = |node: &_| self.endpoints.iter().any(|endpoint| endpoint.node == *node);
        // If clients cannot reach the leader, another node forwards their requests.
        let leader = partition.leader().and_then(|leader| match is_listening(&leader) {
            true => Some(broker_id(leader)),
            false => self.any_broker(topic + index as u64),
        });
        let replicas = partition.replicas().iter().copied();
        metadata::Partition {
            error_code: if leader.is_some() { ErrorCode::NONE } else { ErrorCode::LEADER_NOT_AVAILABLE },
            partition_index: index,
            leader_id: leader.unwrap_or(-1),
            leader_epoch: i32::try_from(partition.epoch()).unwrap_or(-1),
            replica_nodes: replicas.clone().map(broker_id).collect(),
            isr_nodes: partition.in_sync().map(broker_id).collect(),
            offline_replicas: replicas.filter(|node| !is_listening(node)).map(broker_id).collect(),
        }
    }

    /// A live broker, which all nodes choose alike for the same key.
    fn any_broker(&self, key: u64) -> Option<i32> {
        let index = key.checked_rem(self.endpoints.len() as u64)?;
        Some(broker_id(self.endpoints[index as usize].node))
    }

    async fn describe_exchange(&self, exchange: &str) -> Result<metadata::Topic, Failure> {
        self.session.operate(|ops| ops.access.check(ops.catalog, Verb::Write, &ops.access.exchange(exchange))).await?;
        let id = exchange::id(exchange);
        let leader_id = self.any_broker(id).unwrap_or(-1);
        let replica_nodes = vec![leader_id];
        let isr_nodes = vec![leader_id];
        Ok(metadata::Topic {
            name: Some(exchange::topic_name(exchange)),
            topic_id: self.session.uuid(id),
            partitions: vec![metadata::Partition { leader_id, replica_nodes, isr_nodes, ..Default::default() }],
            ..Default::default()
        })
    }
}

pub(crate) async fn describe_cluster(
    Call { session, .. }: Call,
    request: describe_cluster::Request,
) -> describe_cluster::Response {
    let mut response = describe_cluster::Response::default();
    if request.endpoint_type != response.endpoint_type {
        response.error_code = ErrorCode::UNSUPPORTED_ENDPOINT_TYPE;
        response.error_message = Some("the cluster has no separate controllers".to_owned());
        return response;
    }
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = CLUSTER_OPERATIONS;
    }
    let broker = |endpoint: Endpoint| describe_cluster::Broker {
        broker_id: broker_id(endpoint.node),
        port: endpoint.port.into(),
        rack: rack(&endpoint),
        host: endpoint.host,
        is_fenced: false,
    };
    let brokers = session.endpoints().into_iter().map(broker).collect();
    describe_cluster::Response {
        cluster_id: cluster_id(&session),
        controller_id: controller_id(&session),
        brokers,
        ..response
    }
}
