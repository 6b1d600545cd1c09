//! The routing of publishes to MQTT subscriptions.

use warren_broker::delivery::mqtt::{Subscriber, Subscription};
use warren_broker::ports::Broker;
use warren_broker::storage::spool::Spool;
use warren_catalog::{Arguments, Bind, TopicPermissions};
use warren_convert::mqtt::{MqttPublish, Publication};

use super::*;

const TOPIC: ShortStr = ShortStr::from_static("amq.topic");

fn bind(key: &str, arguments: Arguments) -> Bind {
    Bind { arguments, ..Bind::queue("/", TOPIC.as_str(), "q", key, Owner { process: PROCESS, connection: 0 }) }
}

fn subscription(filter: &str) -> Bind {
    let subscription = Subscription { filter: filter.to_owned(), ..Subscription::default() };
    bind(&subscription.binding_key(), subscription.arguments())
}

impl Node {
    fn subscriber(&self, filter: &str) -> Subscriber {
        let mut subscriber =
            Subscriber::new(self.broker.routing().subscribers(), "/", TOPIC.as_str(), 1_000, Spool::default());
        subscriber.subscribe(filter);
        subscriber
    }
}

impl Client {
    fn publish_mqtt(&mut self, topic: &str) -> Result<bool, ChannelError> {
        let publication = Publication { topic, ..Publication::default() };
        let exchange = TOPIC;
        let publish = MqttPublish::new(&exchange, publication, Default::default(), false);
        self.connection.on_read(0);
        self.channel.publish(&mut self.connection.context, &mut self.outputs, publish)
    }
}

#[tokio::test]
async fn topics_that_share_a_routing_key_have_their_own_routes() {
    let node = Node::new(Settings::default());
    let long = "x".repeat(300);
    for filter in ["a.b/+", &format!("{long}/1"), "$share/group/#"] {
        node.broker.agree(Command::Bind(subscription(filter)));
    }
    let mut client = node.client(&ONE).await;
    // The second round uses the cache.
    for _ in 0..2 {
        let topics = ["a.b/c", "a/b/c", "a.b.c", &format!("{long}/1"), &format!("{long}/2")];
        assert_eq!(topics.map(|topic| client.publish_mqtt(topic).unwrap()), [true, false, false, true, false]);
        client.publish(Publish { exchange: TOPIC, ..message("a.b.c", "a/b/c") }).unwrap();
        assert_eq!(client.outputs(1).await, [Output::Returned("a/b/c".into())]);
    }
    node.broker.agree(Command::Unbind(subscription("a.b/+")));
    assert!(!client.publish_mqtt("a.b/c").unwrap());
    node.broker.agree(Command::Bind(bind("a.b.*", Arguments::new())));
    assert!(client.publish_mqtt("a/b/c").unwrap() && client.publish_mqtt("a.b.c").unwrap());
}

#[tokio::test]
async fn a_direct_subscriber_counts_as_a_route_and_pauses_its_publisher() {
    let node = Node::new(Settings::default());
    let mut client = node.client(&ONE).await;
    let publish = |client: &mut Client| {
        client.publish(Publish { exchange: TOPIC, body: vec![0; 500].into(), ..message("a.b", "") }).unwrap();
        client.end_turn();
        std::mem::take(&mut client.outputs).is_empty()
    };
    assert!(!publish(&mut client));
    let subscriber = node.subscriber("a/+");
    assert!(publish(&mut client) && !client.connection.may_read());
    assert_eq!(subscriber.take().unwrap().publications().map(|it| it.topic).collect::<Vec<_>>(), ["a/b"]);
    client.until(|client| client.connection.may_read()).await.unwrap();
    drop(subscriber);
    assert!(!publish(&mut client));
}

#[tokio::test]
async fn topic_permissions_apply_to_the_whole_topic_and_to_the_filter_of_a_binding() {
    let node = Node::new(Settings::default());
    let permissions = TopicPermissions::new("guest", "/", r"^x+\.own$", r"^x+\.own$").unwrap();
    let user = "guest".to_owned();
    let vhost = "/".to_owned();
    let exchange = TOPIC.to_string();
    node.broker.agree(Command::SetTopicPermissions { user, vhost, exchange, permissions });
    let mut client = node.client(&ONE).await;
    let [own, other] = ["own", "other"].map(|last| format!("{}/{last}", "x".repeat(300)));
    assert!(client.publish_mqtt(&own).is_ok() && client.publish_mqtt(&other).is_err());
    let may_bind = |bind: Bind| client.connection.context.operate(|operations| operations.bind(bind)).is_ok();
    assert!(may_bind(subscription(&own)) && !may_bind(subscription(&other)));
    for filter in ["#", "invalid#"] {
        assert!(!may_bind(bind("x.own", subscription(filter).arguments)));
    }
}
