//! Topics are created, grown and deleted in one step, with the permissions of the equivalent AMQP operations.

use warren_broker::auth::Identity;
use warren_broker::operations::{Access, OperationError, Operations, TopicError};
use warren_broker::ports::{CatalogAccess, ProposalError};
use warren_catalog::{Arguments, Command, Owner, Permissions, Refusal, VERSION, Verb, VhostLimits};
use warren_fake_broker::PROCESS;

use super::Node;
use crate::Settings;

impl Node {
    fn with_topics() -> Self {
        let node = Self::new(Settings::default());
        node.broker.agree(Command::RaiseVersion { to: VERSION });
        node
    }

    fn operate<T>(&self, user: &str, operation: impl FnOnce(Operations<'_>) -> T) -> T {
        let access = Access::of(Identity::internal(user), "/");
        let owner = Owner { process: PROCESS, connection: 1 };
        operation(Operations { catalog: &self.broker.catalog(), access: &access, owner })
    }

    fn create(&self, user: &str, name: &str, partitions: usize) -> Result<Command, TopicError> {
        self.operate(user, |it| it.create_topic(name, partitions, &Arguments::new(), &[PROCESS]))
    }

    /// Each topic as `name=stream,stream`.
    fn topics(&self) -> Vec<String> {
        let topics = self.operate("guest", |it| it.topics()).into_iter();
        let streams = |partitions: Vec<_>| {
            partitions.into_iter().map(|it: warren_broker::operations::Partition| it.stream).collect::<Vec<_>>()
        };
        topics.map(|topic| format!("{}={}", topic.name, streams(topic.partitions).join(","))).collect()
    }
}

#[tokio::test]
async fn a_stream_grows_into_a_super_stream_and_keeps_its_id() {
    let node = Node::with_topics();
    node.broker.agree(node.create("guest", "a", 1).unwrap());
    node.broker.agree(node.create("guest", "b", 2).unwrap());
    let id = node.operate("guest", |it| it.topic("a")).unwrap().id;
    for total in [2, 3] {
        node.broker.agree(node.operate("guest", |it| it.grow_topic("a", total, &[PROCESS])).unwrap());
    }
    assert_eq!(node.topics(), ["a=a,a-1,a-2", "b=b-0,b-1"]);
    assert_eq!(node.operate("guest", |it| it.topic_by_id(id)).unwrap().partitions.len(), 3);
    assert_eq!(node.operate("guest", |it| it.topic("b-0")), None);
    let shrunk = node.operate("guest", |it| it.grow_topic("a", 3, &[PROCESS]));
    assert_eq!(shrunk, Err(TopicError::InvalidPartitions { requested: 3, min: 4 }));
    for (name, partitions) in [("a", 1), ("a", 2), ("b", 1), ("q", 1)] {
        assert!(matches!(node.create("guest", name, partitions), Err(TopicError::Exists(_))), "{name}");
    }
    let delete = node.operate("guest", |it| it.delete_topic("a")).unwrap();
    node.broker.agree(delete.clone());
    // Before catalog version 9, a proposal is applied again if its first answer is late.
    node.broker.agree(delete);
    assert_eq!(node.topics(), ["b=b-0,b-1"]);
    assert!(!node.broker.has_queue("a-1") && node.broker.catalog().exchange("/", "a").is_err());
    assert_eq!(node.operate("guest", |it| it.topic_by_id(id)), None);
}

#[tokio::test]
async fn a_refused_super_stream_leaves_nothing_behind() {
    let node = Node::with_topics();
    let command = node.create("guest", "a", 5).unwrap();
    let limits = VhostLimits { max_queues: Some(4), ..VhostLimits::default() };
    node.broker.agree(Command::LimitVhost { name: "/".to_owned(), limits });
    let before = node.broker.catalog().clone();
    assert!(matches!(node.broker.apply(&command), Err(ProposalError::Refused(Refusal::QueueLimit { .. }))));
    assert!(*node.broker.catalog() == before);

    let command = node.create("guest", "a", 2).unwrap();
    node.broker.agree(command.clone());
    assert!(matches!(node.broker.apply(&command), Err(ProposalError::Refused(Refusal::Stale(_)))));
}

#[tokio::test]
async fn every_partition_needs_the_permission() {
    let node = Node::with_topics();
    node.broker.agree(node.create("guest", "b", 3).unwrap());
    let pattern = || warren_catalog::Pattern::new("^[ab](-[01])?$");
    let permissions = Permissions { configure: pattern(), write: pattern(), read: pattern() };
    node.broker.agree(Command::SetPermissions { user: "guest".to_owned(), vhost: "/".to_owned(), permissions });
    let is_refused = |result| matches!(result, Err(TopicError::Operation(OperationError::AccessRefused(_))));
    assert!(node.create("guest", "a", 2).is_ok());
    assert!(is_refused(node.create("guest", "a", 3)));
    assert!(is_refused(node.operate("guest", |it| it.delete_topic("b"))));
}

#[tokio::test]
async fn topics_that_are_named_like_partitions_coexist_in_any_order() {
    let names = ["a", "a-0", "a-1", "a-01", "a-1-0", "a-1-1"];
    for seed in 0..200_usize {
        let node = Node::with_topics();
        let mut order = names;
        (1..order.len()).for_each(|nth| order.swap(nth, (seed * 7919 + nth * 31) / nth % (nth + 1)));
        for (nth, name) in order.iter().enumerate() {
            node.broker.agree(node.create("guest", name, 1 + (seed >> nth & 1)).unwrap());
        }
        let before = node.operate("guest", |it| it.topics());
        for name in order {
            node.broker.agree(node.operate("guest", |it| it.grow_topic(name, 3, &[PROCESS])).unwrap());
            assert!(matches!(node.create("guest", name, 1), Err(TopicError::Exists(_))), "{name}");
        }
        let after = node.operate("guest", |it| it.topics());
        assert_eq!(after.len(), names.len());
        for (before, after) in before.iter().zip(&after) {
            assert!(before.id == after.id && after.partitions.starts_with(&before.partitions), "{after:?}");
        }
        for (nth, name) in order.iter().enumerate() {
            node.broker.agree(node.operate("guest", |it| it.delete_topic(name)).unwrap());
            let left = node.operate("guest", |it| it.topics());
            assert!(left.len() == names.len() - nth - 1 && left.iter().all(|topic| after.contains(topic)));
        }
    }
}

#[tokio::test]
async fn a_shared_name_does_not_open_the_other_topic() {
    let node = Node::with_topics();
    for (name, partitions) in [("a-2", 2), ("a", 3), ("a-1", 1)] {
        node.broker.agree(node.create("guest", name, partitions).unwrap());
    }
    assert_eq!(node.topics(), ["a=a-0,a-1,a-02", "a-1=a-1-0", "a-2=a-2-0,a-2-1"]);
    for own in ["a", "a-1", "a-2"] {
        let pattern = || warren_catalog::Pattern::new(format!(r"^{own}(-\d+)?$"));
        let permissions = Permissions { configure: pattern(), write: pattern(), read: pattern() };
        node.broker.agree(Command::SetPermissions { user: "guest".to_owned(), vhost: "/".to_owned(), permissions });
        node.operate("guest", |it| {
            for topic in it.topics() {
                for partition in &topic.partitions {
                    let may = it.access.check(it.catalog, Verb::Read, &it.access.queue(&partition.stream)).is_ok();
                    assert_eq!(may, topic.name == own, "{own} reads {}", partition.stream);
                }
                let may = it.access.check(it.catalog, Verb::Write, &it.access.exchange(&topic.name)).is_ok();
                // No partition has the name `a-2`, so a pattern that matches it is taken at its word.
                let is_matched = topic.name == own || (own == "a" && topic.name == "a-2");
                assert_eq!(may, is_matched, "{own} publishes to {}", topic.name);
            }
        });
    }
}
