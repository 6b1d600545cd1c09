//! A connection is lost between a message and its confirm. The library sends the message again, and its
//! queue has it once, however it was sent.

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

/// The way to a broker. What the broker says can be held back, and the way be cut.
struct Wire {
    uri: String,
    state: watch::Sender<State>,
}

#[derive(Clone, Copy, Default)]
struct State {
    is_silent: bool,
    cuts: u32,
}

impl Wire {
    async fn to(broker: &str) -> Self {
        let address = broker.rsplit('@').next().unwrap().to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = format!("amqp://guest:guest@{}", listener.local_addr().unwrap());
        let state = watch::Sender::new(State::default());
        let states = state.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let server = TcpStream::connect(&address).await.unwrap();
                tokio::spawn(carry(client, server, states.subscribe()));
            }
        });
        Self { uri, state }
    }

    /// From now on nobody hears the broker.
    fn silence(&self) {
        self.state.send_modify(|state| state.is_silent = true);
    }

    /// Ends all connections. What the broker has said meanwhile is lost; new ones are whole.
    fn cut(&self) {
        self.state.send_modify(|state| *state = State { is_silent: false, cuts: state.cuts + 1 });
    }
}

async fn carry(mut client: TcpStream, mut server: TcpStream, mut states: watch::Receiver<State>) {
    let cuts = states.borrow().cuts;
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) = (client.split(), server.split());
    let mut heard = states.clone();
    let listen = async {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = from_server.read(&mut buffer).await {
            let now = *heard.wait_for(|state| !state.is_silent || state.cuts != cuts).await.unwrap();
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

/// Looks into queues past the wire.
struct Look(Channel);

impl Look {
    async fn has(&self, queue: &str, count: u32) {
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
async fn what_was_not_confirmed_is_there_once_however_it_was_sent() {
    let node = Cluster::start_with_policies(1, POLICY).kill_on_drop();
    let wire = Wire::to(&node.uris()).await;
    let broker = Broker::connect(&wire.uri).await.unwrap();
    let topology = Topology::new().queue("packing").queue("questions");
    let topology = topology.exchange("orders", "direct").bind("packing", "orders", "new").queue("prepared");
    let later = topology.exchange("later", "x-delayed-message").argument("x-delayed-type", "direct");
    broker.declare(&later.bind("packing", "later", "new")).await.unwrap();
    let direct = Connection::connect(&node.uris(), ConnectionProperties::default()).await.unwrap();
    let look = Look(direct.create_channel().await.unwrap());
    let order = |body: &'static str| Message::to("orders", "new").body(body);
    let send = |message: Message| {
        let broker = broker.clone();
        tokio::spawn(async move { broker.send(message).await })
    };
    // What the broker has taken without anybody hearing of it.
    let lose_confirms = async |queue, count| {
        look.has(queue, count).await;
        wire.cut();
    };

    wire.silence();
    let sent = send(order("confirmed"));
    lose_confirms("packing", 1).await;
    sent.await.unwrap().unwrap();
    broker.send(order("next")).await.unwrap();
    assert_eq!(look.take("packing").await, ["confirmed", "next"]);

    wire.silence();
    let batch = ["1", "2", "3", "4"];
    let sent = tokio::spawn({
        let broker = broker.clone();
        async move { broker.send_all(batch.map(order)).await }
    });
    lose_confirms("packing", 4).await;
    assert!(sent.await.unwrap().iter().all(Result::is_ok));
    broker.send(order("next")).await.unwrap();
    assert_eq!(look.take("packing").await, ["1", "2", "3", "4", "next"]);

    let delayed = |body: &'static str| Message::to("later", "new").body(body).delayed_by(DELAY);
    wire.silence();
    let sent = send(delayed("delayed"));
    lose_confirms("packing", 1).await;
    sent.await.unwrap().unwrap();
    broker.send(delayed("next")).await.unwrap();
    look.has("packing", 2).await;
    assert_eq!(look.take("packing").await, ["delayed", "next"]);

    let folder = tempfile::tempdir().unwrap();
    let database = Sqlite::open(folder.path().join("shop.db")).await.unwrap();
    let outbox = Outbox::open(broker.clone(), database.clone(), "shop").await.unwrap();
    wire.silence();
    let mut transaction = database.pool().begin().await.unwrap();
    outbox.save(&mut transaction, &order("reliable")).await.unwrap();
    transaction.commit().await.unwrap();
    lose_confirms("packing", 1).await;
    let sent = async {
        while !outbox.count().await.unwrap().is_empty() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, sent).await.expect("the outbox hears of its message");
    broker.send(order("next")).await.unwrap();
    assert_eq!(look.take("packing").await, ["reliable", "next"]);

    wire.silence();
    let preparing = {
        let broker = broker.clone();
        tokio::spawn(async move { broker.prepare("prepared", order("prepared")).await })
    };
    // The broker asks about it, so it has it.
    lose_confirms("questions", 1).await;
    let prepared = preparing.await.unwrap().unwrap();
    wire.silence();
    let committing = tokio::spawn(prepared.commit());
    lose_confirms("packing", 1).await;
    committing.await.unwrap().unwrap();
    broker.prepare("prepared", order("next")).await.unwrap().commit().await.unwrap();
    look.has("packing", 2).await;
    assert_eq!(look.take("packing").await, ["prepared", "next"]);

    assert!(broker.stats().connections > 5, "{:?}", broker.stats());
    outbox.stop().await;
    broker.close().await;
}
