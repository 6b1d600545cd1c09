//! The shared cluster, and helpers for polling and receiving.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use warren_client::{Broker, Delivery, Message, Running, Topology};
use warren_tests::processes::{Cluster, TIMEOUT};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The cluster of the running tests, or a new one. A static `Cluster` would never be dropped.
fn shared_cluster() -> Arc<Cluster> {
    static SHARED: Mutex<Weak<Cluster>> = Mutex::new(Weak::new());
    let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
    let cluster = shared.upgrade().unwrap_or_else(|| Arc::new(Cluster::start(3).kill_on_drop()));
    *shared = Arc::downgrade(&cluster);
    cluster
}

/// Connects to the shared cluster, and declares these queues.
pub(crate) async fn broker(queues: &[&str]) -> (Arc<Cluster>, Broker) {
    let cluster = tokio::task::spawn_blocking(shared_cluster).await.unwrap();
    let broker = connect(&cluster, queues).await;
    (cluster, broker)
}

/// Connects to a cluster, and declares these queues.
pub(crate) async fn connect(cluster: &Cluster, queues: &[&str]) -> Broker {
    // This fails if an earlier test has installed the subscriber.
    let _ = tracing_subscriber::fmt().with_test_writer().with_env_filter("warn").try_init();
    let topology = queues.iter().fold(Topology::new(), |topology, queue| topology.queue(*queue));
    eventually("the declarations", async || {
        let broker = Broker::connect(&cluster.uris()).await.ok()?;
        broker.declare(&topology).await.ok()?;
        Some(broker)
    })
    .await
}

/// Polls until there is a value, and panics after the timeout.
pub(crate) async fn eventually<T>(what: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = poll().await {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out after {TIMEOUT:?} waiting for {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Deliveries of empty messages with these IDs.
pub(crate) async fn deliveries(broker: &Broker, ids: &[&str]) -> Vec<Delivery> {
    let queue = format!("deliveries.{}", rand::random::<u64>());
    let topology = Topology::new().queue(&queue);
    eventually("a queue", async || broker.declare(&topology).await.ok()).await;
    let sent = broker.send_all(ids.iter().map(|id| Message::to_queue(&queue).id(*id))).await;
    assert!(sent.iter().all(Result::is_ok), "{sent:?}");
    let mut received = Received::from(broker, &queue);
    let mut deliveries = Vec::new();
    while deliveries.len() < ids.len() {
        let delivery = received.next().await;
        // A failover on a busy machine causes redeliveries.
        if delivery.message_id() == ids[deliveries.len()] {
            deliveries.push(delivery);
        }
    }
    deliveries
}

/// The deliveries from a queue.
pub(crate) struct Received {
    messages: mpsc::Receiver<Delivery>,
    _running: Running,
}

impl Received {
    pub(crate) fn from(broker: &Broker, queue: &str) -> Self {
        let (to, messages) = mpsc::channel(10_000);
        let running = broker.consumer(queue).run(move |delivery| {
            let to = to.clone();
            async move { Ok(to.send(delivery).await?) }
        });
        Self { messages, _running: running }
    }

    pub(crate) async fn next(&mut self) -> Delivery {
        tokio::time::timeout(TIMEOUT, self.messages.recv()).await.expect("a message within a minute").unwrap()
    }
}
