//! Tests direct subscribers on one node, and on two nodes with a link on loopback.

use std::net::Ipv4Addr;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Instant, sleep, timeout};
use warren_convert::mqtt;
use warren_message::Message;
use warren_peer::subscribers::Notice;
use warren_queue_messages::QueueMessage;
use warren_store::ClusterId;
use warren_types::{Boot, Incarnation, NodeId, Process, QueueId};

use super::*;
use crate::peer::{LinkConfig, LinkEvents, LinkHandle, Links};
use crate::storage::spool::Spool;

const BUFFER: usize = 1 << 20;
const DEADLINE: Duration = Duration::from_secs(60);

fn subscriber(subscribers: &Arc<Subscribers>, filters: &[&str]) -> Subscriber {
    let mut subscriber = Subscriber::new(subscribers, "/", "x", BUFFER, Spool::default());
    filters.iter().for_each(|filter| subscriber.subscribe(filter));
    subscriber
}

fn is_wanted(subscribers: &Subscribers, topic: &str) -> bool {
    subscribers.find("/", "x", || Some(topic)).is_some()
}

/// Publishes one turn, with a payload of this size for each topic.
fn send(subscribers: &Subscribers, topics: &[&str], size: usize) -> Option<Pause> {
    let mut outbox = Outbox::default();
    for topic in topics {
        let publication = Publication { topic, payload: &vec![0; size], ..Publication::default() };
        let envelope = mqtt::envelope(&publication, &Bytes::new(), Sender::default());
        let audience = Audience::new(subscribers.find("/", "x", || Some(topic)).into_iter().collect());
        outbox.push(audience, &Message { envelope, body: publication.encode(), ..Message::default() });
    }
    subscribers.publish(outbox)
}

fn topics(subscriber: &Subscriber) -> Vec<String> {
    let runs: Vec<_> = std::iter::from_fn(|| subscriber.take()).collect();
    runs.iter().flat_map(|run| run.publications()).map(|it| it.topic.to_owned()).collect()
}

fn is_ready(future: impl Future) -> bool {
    pin!(future).poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

#[test]
fn each_subscriber_receives_its_messages_once_and_in_order() {
    let subscribers = Arc::default();
    let all = subscriber(&subscribers, &["#", "a/+", "+/1"]);
    let one = subscriber(&subscribers, &["a/1"]);
    let mut elsewhere = Subscriber::new(&subscribers, "other", "x", BUFFER, Spool::default());
    elsewhere.subscribe("#");
    let sent = ["a/1", "a/1", "a/2", "$a/1", "b", "a/1"];
    assert!(send(&subscribers, &sent, 1).is_none());
    assert_eq!(topics(&all), ["a/1", "a/1", "a/2", "b", "a/1"]);
    assert_eq!((topics(&one).len(), topics(&elsewhere).len()), (3, 0));
}

#[test]
fn subscribers_share_a_run_and_its_packets() {
    let subscribers = Arc::default();
    let both = [(); 2].map(|()| subscriber(&subscribers, &["a/#"]));
    assert!(send(&subscribers, &["a/1", "a/2"], 1).is_none());
    let [first, second] = both.each_ref().map(|subscriber| subscriber.take().unwrap());
    assert_eq!((first.count(), first.is_plain()), (2, true));
    first.packets(true, |_| "5".into());
    assert_eq!([true, false].map(|is_v5| second.packets(is_v5, |_| "3".into())), ["5", "3"]);
}

#[test]
fn only_the_first_and_last_subscriber_of_a_filter_invalidate_routes() {
    let subscribers = Arc::default();
    let mut first = subscriber(&subscribers, &["a", "a"]);
    let generation = subscribers.generation();
    drop(subscriber(&subscribers, &["a"]));
    assert_eq!((subscribers.generation(), subscribers.statistics().subscriptions), (generation, 1));
    first.unsubscribe("a");
    assert!(subscribers.generation() > generation && subscribers.state.read().filters.is_empty());
}

#[tokio::test]
async fn a_blocked_subscriber_loses_messages_without_delaying_others() {
    let subscribers = Arc::default();
    let slow = subscriber(&subscribers, &["a"]);
    let fast = subscriber(&subscribers, &["a"]);
    assert!(!is_ready(slow.ready(false)));
    for _ in 0..100 {
        assert!(send(&subscribers, &["a"], BUFFER / 10).is_none());
        assert_eq!(topics(&fast).len(), 1);
    }
    assert_eq!((topics(&slow).len(), slow.dropped(), subscribers.statistics().dropped), (10, 90, 90));
    drop(fast);
    assert!(send(&subscribers, &["a"], 2 * BUFFER).is_some(), "a subscriber that reads again is no longer blocked");
    assert_eq!(topics(&slow).len(), 1, "an empty buffer takes a message of any size");
}

#[tokio::test(start_paused = true)]
async fn a_publisher_pauses_for_a_lagging_subscriber_but_only_once_for_a_stuck_one() {
    let subscribers = Arc::default();
    let lagging = subscriber(&subscribers, &["a"]);
    let mut pause = send(&subscribers, &["a"], BUFFER / 2).unwrap();
    assert!(!is_ready(&mut pause) && is_ready(lagging.ready(true)));
    topics(&lagging);
    assert!(is_ready(pause));

    let start = Instant::now();
    send(&subscribers, &["a"], BUFFER / 2).unwrap().await;
    assert!(start.elapsed() >= fan_out::MAX_PAUSE && send(&subscribers, &["a"], 1).is_none());
}

#[test]
fn a_subscriber_that_is_not_blocked_takes_a_bounded_burst() {
    let subscribers = Arc::default();
    let lagging = subscriber(&subscribers, &["a"]);
    assert!((0..20).all(|_| send(&subscribers, &["a"], BUFFER / 2).is_some()));
    assert_eq!((topics(&lagging).len(), lagging.dropped()), (16, 4));
}

#[test]
fn a_subscription_is_read_back_from_its_binding() {
    let plain = Subscription { filter: "$share/g/a.b/+".to_owned(), ..Subscription::default() };
    let full = Subscription { qos: 2, no_local: true, retain_as_published: true, identifier: Some(7), ..plain.clone() };
    assert_eq!(plain.binding_key(), "a.b.*");
    for subscription in [plain, full] {
        assert_eq!(Subscription::from_arguments(&subscription.arguments()), Some(subscription));
    }
    assert_eq!(Subscription::from_arguments(&Subscription::default().arguments()), None);
}

struct Events(Arc<Subscribers>);

impl LinkEvents for Events {
    fn up(&self, process: Process, link: LinkHandle) {
        self.0.up(process.node, link);
    }

    fn down(&self, process: Process) {
        self.0.down(process.node);
    }

    fn messages(&self, _: Process, _: Vec<(QueueId, QueueMessage)>, _: OwnedSemaphorePermit) {}

    fn notices(&self, from: Process, notices: Vec<Notice>) {
        self.0.receive(from.node, notices);
    }
}

type Peers = Vec<(NodeId, std::net::SocketAddr)>;

/// Two nodes, and the list of the peers that they dial.
async fn pair() -> ([Arc<Subscribers>; 2], watch::Sender<Peers>) {
    let nodes = <[Arc<Subscribers>; 2]>::default();
    let peers = watch::Sender::<Peers>::default();
    for (node, subscribers) in (1..).map(NodeId).zip(&nodes) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        peers.send_modify(|peers| peers.push((node, listener.local_addr().unwrap())));
        let config = LinkConfig::new(Process { node, incarnation: Incarnation(1), boot: Boot(1) }, ClusterId(1));
        let config = LinkConfig { keep_alive_timeout: DEADLINE, handshake: DEADLINE, ..config };
        let links = Links::new(config, Arc::new(Events(Arc::clone(subscribers))));
        links.dial(peers.subscribe());
        tokio::spawn(links.serve(listener, Default::default()));
    }
    until(|| nodes.iter().all(|node| !node.state.read().peers.is_empty())).await;
    (nodes, peers)
}

async fn until(condition: impl Fn() -> bool) {
    let poll = async {
        while !condition() {
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(DEADLINE, poll).await.unwrap();
}

async fn receive(subscriber: &Subscriber, count: usize) -> Vec<String> {
    let mut received = Vec::new();
    while received.len() < count {
        timeout(DEADLINE, subscriber.ready(true)).await.unwrap();
        received.extend(topics(subscriber));
    }
    received
}

#[tokio::test]
async fn filters_reach_other_nodes_and_last_as_long_as_the_link() {
    let ([here, there], peers) = pair().await;
    let mut first = subscriber(&there, &["a/#", "+/1"]);
    let second = subscriber(&there, &["a/#"]);
    second.installed().await;
    assert!(send(&here, &["a/1", "c", "b/1", "a/2"], 1).is_none());
    assert_eq!(receive(&first, 3).await, ["a/1", "b/1", "a/2"]);
    assert_eq!(receive(&second, 2).await, ["a/1", "a/2"]);
    first.unsubscribe("+/1");
    first.unsubscribe("a/#");
    until(|| !is_wanted(&here, "b/1")).await;
    assert!(is_wanted(&here, "a"));

    first.subscribe("late");
    let installed = first.installed();
    let listed = peers.send_replace(Vec::new());
    timeout(DEADLINE, installed).await.unwrap();
    until(|| here.state.read().filters.is_empty()).await;
    peers.send_replace(listed);
    until(|| is_wanted(&here, "a") && is_wanted(&here, "late")).await;
}

#[tokio::test]
async fn a_publisher_pauses_until_the_subscribers_of_another_node_catch_up() {
    let ([here, there], _peers) = pair().await;
    let remote = subscriber(&there, &["a"]);
    remote.installed().await;
    let pause = send(&here, &["a"; 7], BUFFER / 10).unwrap();
    assert_eq!(receive(&remote, 7).await.len(), 7);
    pause.await;
    assert!(send(&here, &["a"], 1).is_none());
}

#[test]
fn blocked_subscribers_share_one_spooled_copy() {
    let spool = Spool::new(warren_memory::Pool::new(1), &std::env::temp_dir(), 0);
    let subscribers = Arc::<Subscribers>::default();
    let mut blocked = [(); 3].map(|()| Subscriber::new(&subscribers, "/", "x", BUFFER, spool.clone()));
    blocked.iter_mut().for_each(|subscriber| subscriber.subscribe("#"));
    send(&subscribers, &["before"], 100_000);
    assert!(blocked.iter().all(|subscriber| !is_ready(subscriber.ready(false))));
    send(&subscribers, &["after"], 100_000);
    assert!((200_000..201_000).contains(&spool.bytes_on_disk()));
    assert!(blocked.iter().all(|subscriber| topics(subscriber) == ["before", "after"]));
    assert_eq!(spool.bytes_on_disk(), 0);
}
