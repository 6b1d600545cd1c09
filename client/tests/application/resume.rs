//! The connection is lost between a publish and its confirm. The library resends the message, and the queue stores it
//! once, in every send mode.

use std::time::Duration;

use lapin::options::{BasicGetOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use lapin::{Channel, Connection, ConnectionProperties};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use warren_client::outbox::Outbox;
use warren_client::{Broker, Message, Sqlite, Topology};
use warren_tests::processes::Cluster;

/// How long a test waits for something to happen, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
const DELAY: Duration = Duration::from_millis(200);
const POLICY: &str = r#"
    [[policy]]
    name = "prepared orders"
    pattern = "^prepared$"
    apply-to = "queues"
    prepared = { exchange = "orders", check-queue = "questions", interval = "1s", checks = 1000, end = "hold" }
"#;

/// A TCP proxy that can withhold the broker's replies and drop connections.
struct Proxy {
    uri: String,
    state: watch::Sender<State>,
}

#[derive(Clone, Copy, Default)]
struct State {
    is_silent: bool,
    cuts: u32,
}

impl Proxy {
    async fn to(broker: &str) -> Self {
        let address = broker.rsplit('@').next().unwrap().to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = format!("amqp://guest:guest@{}", listener.local_addr().unwrap());
        let state = watch::Sender::new(State::default());
        let states = state.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let server = TcpStream::connect(&address).await.unwrap();
                tokio::spawn(forward(client, server, states.subscribe()));
            }
        });
        Self { uri, state }
    }

    /// Withholds all further data from the broker.
    fn silence(&self) {
        self.state.send_modify(|state| state.is_silent = true);
    }

    /// Drops all connections and the withheld data. New connections work normally.
    fn cut(&self) {
        self.state.send_modify(|state| *state = State { is_silent: false, cuts: state.cuts + 1 });
    }
}

async fn forward(mut client: TcpStream, mut server: TcpStream, mut states: watch::Receiver<State>) {
    let cuts = states.borrow().cuts;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let mut reply_states = states.clone();
    let listen = async {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = from_server.read(&mut buffer).await {
            let now = *reply_states.wait_for(|state| !state.is_silent || state.cuts != cuts).await.unwrap();
            if now.cuts != cuts || to_client.write_all(&buffer[..count]).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        _ = copy(&mut from_client, &mut to_server) => {}
        () = listen => {}
        _ = states.wait_for(|state| state.cuts != cuts) => {}
    }
}

/// Inspects queues, bypassing the proxy.
struct Inspector(Channel);

impl Inspector {
    async fn wait_for_length(&self, queue: &str, count: u32) {
        let passive = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::default() };
        let wait = async {
            while self.0.queue_declare(queue.into(), passive, FieldTable::default()).await.unwrap().message_count()
                < count
            {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TIMEOUT, wait).await.unwrap_or_else(|_| panic!("{queue} does not get {count} messages"));
    }

    /// Takes all messages out of the queue.
    async fn take(&self, queue: &str) -> Vec<String> {
        let mut bodies = Vec::new();
        while let Some(got) = self.0.basic_get(queue.into(), BasicGetOptions { no_ack: true }).await.unwrap() {
            let headers = got.delivery.properties.headers().clone().unwrap_or_default();
            assert!(!headers.contains_key("x-warren-sequence"), "{headers:?}");
            bodies.push(String::from_utf8(got.delivery.data.to_vec()).unwrap());
        }
        bodies
    }
}

#[tokio::test]
async fn a_resent_message_is_stored_once_in_every_send_mode() {
    let node = Cluster::start_with_policies(1, POLICY).kill_on_drop();
    let proxy = Proxy::to(&node.uris()).await;
    let broker = Broker::connect(&proxy.uri).await.unwrap();
    let topology = Topology::new().queue("packing").queue("questions");
    let topology = topology.exchange("orders", "direct").bind("packing", "orders", "new").queue("prepared");
    let later = topology.exchange("later", "x-delayed-message").argument("x-delayed-type", "direct");
    broker.declare(&later.bind("packing", "later", "new")).await.unwrap();
    let direct = Connection::connect(&node.uris(), ConnectionProperties::default()).await.unwrap();
    let inspector = Inspector(direct.create_channel().await.unwrap());
    let order = |body: &'static str| Message::to("orders", "new").body(body);
    let send = |message: Message| {
        let broker = broker.clone();
        tokio::spawn(async move { broker.send(message).await })
    };
    // Drops the connection once the broker has enqueued the unconfirmed messages.
    let lose_confirms = async |queue, count| {
        inspector.wait_for_length(queue, count).await;
        proxy.cut();
    };

    proxy.silence();
    let sent = send(order("confirmed"));
    lose_confirms("packing", 1).await;
    sent.await.unwrap().unwrap();
    broker.send(order("next")).await.unwrap();
    assert_eq!(inspector.take("packing").await, ["confirmed", "next"]);

    proxy.silence();
    let batch = ["1", "2", "3", "4"];
    let sent = tokio::spawn({
        let broker = broker.clone();
        async move { broker.send_all(batch.map(order)).await }
    });
    lose_confirms("packing", 4).await;
    assert!(sent.await.unwrap().iter().all(Result::is_ok));
    broker.send(order("next")).await.unwrap();
    assert_eq!(inspector.take("packing").await, ["1", "2", "3", "4", "next"]);

    let delayed = |body: &'static str| Message::to("later", "new").body(body).delayed_by(DELAY);
    proxy.silence();
    let sent = send(delayed("delayed"));
    lose_confirms("packing", 1).await;
    sent.await.unwrap().unwrap();
    broker.send(delayed("next")).await.unwrap();
    inspector.wait_for_length("packing", 2).await;
    assert_eq!(inspector.take("packing").await, ["delayed", "next"]);

    let directory = tempfile::tempdir().unwrap();
    let database = Sqlite::open(directory.path().join("shop.db")).await.unwrap();
    let outbox = Outbox::open(broker.clone(), database.clone(), "shop").await.unwrap();
    proxy.silence();
    let mut transaction = database.pool().begin().await.unwrap();
    outbox.save(&mut transaction, &order("reliable")).await.unwrap();
    transaction.commit().await.unwrap();
    lose_confirms("packing", 1).await;
    let sent = async {
        while !outbox.count().await.unwrap().is_empty() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, sent).await.expect("the outbox receives the confirm");
    broker.send(order("next")).await.unwrap();
    assert_eq!(inspector.take("packing").await, ["reliable", "next"]);

    proxy.silence();
    let preparing = {
        let broker = broker.clone();
        tokio::spawn(async move { broker.prepare("prepared", order("prepared")).await })
    };
    // A check-back proves that the broker has the message.
    lose_confirms("questions", 1).await;
    let prepared = preparing.await.unwrap().unwrap();
    proxy.silence();
    let committing = tokio::spawn(prepared.commit());
    lose_confirms("packing", 1).await;
    committing.await.unwrap().unwrap();
    broker.prepare("prepared", order("next")).await.unwrap().commit().await.unwrap();
    inspector.wait_for_length("packing", 2).await;
    assert_eq!(inspector.take("packing").await, ["prepared", "next"]);

    assert!(broker.stats().connections > 5, "{:?}", broker.stats());
    outbox.stop().await;
    broker.close().await;
}
