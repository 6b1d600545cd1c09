//! The cluster that tests share, and how they wait.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tokio::sync::mpsc;
use warren_client::{Broker, Delivery, Message, Running, Topology};
use warren_delivery_drill::cluster::{Cluster, panics};

/// How long tests wait for something to happen, even on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
const GLANCE: Duration = Duration::from_millis(20);

/// A cluster, for as long as a test holds it.
pub(crate) struct Place {
    pub(crate) cluster: Mutex<Cluster>,
    pub(crate) uris: String,
    folder: TempDir,
}

impl Drop for Place {
    fn drop(&mut self) {
        let panics = panics(self.folder.path()).join("\n");
        assert!(panics.is_empty() || std::thread::panicking(), "{panics}");
    }
}

/// The program that `WARREN` names, or the one that was built beside this test.
fn program() -> PathBuf {
    if let Some(program) = std::env::var_os("WARREN") {
        return program.into();
    }
    let test = std::env::current_exe().unwrap();
    test.parent().and_then(Path::parent).unwrap().join("warren")
}

/// The cluster of the tests that run now, or a new one. (A static one would never be stopped.)
fn place() -> Arc<Place> {
    static PLACE: Mutex<Weak<Place>> = Mutex::new(Weak::new());
    let mut shared = PLACE.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(place) = shared.upgrade() {
        return place;
    }
    let place = new_place();
    *shared = Arc::downgrade(&place);
    place
}

fn new_place() -> Arc<Place> {
    // This fails if an earlier cluster has installed it.
    let _ = tracing_subscriber::fmt().with_test_writer().with_env_filter("warn").try_init();
    let folder = tempfile::Builder::new().prefix("warren-library-").tempdir().unwrap();
    let cluster = Cluster::start(&program(), folder.path(), "").unwrap();
    let uris = cluster.uris.join(",");
    Arc::new(Place { cluster: Mutex::new(cluster), uris, folder })
}

/// The shared cluster and a connection to it, once it has these queues.
pub(crate) async fn broker(queues: &[&str]) -> (Arc<Place>, Broker) {
    connect(place, queues).await
}

/// Like [`broker`], with a separate cluster for a test that stops nodes.
pub(crate) async fn own_broker(queues: &[&str]) -> (Arc<Place>, Broker) {
    connect(new_place, queues).await
}

async fn connect(place: fn() -> Arc<Place>, queues: &[&str]) -> (Arc<Place>, Broker) {
    let place = tokio::task::spawn_blocking(place).await.unwrap();
    // Otherwise, the library would skip a node that starts late, and tests could not know which node it uses.
    for uri in place.uris.split(',') {
        eventually("a node that serves", async || Broker::connect(uri).await.ok()).await;
    }
    let topology = queues.iter().fold(Topology::new(), |topology, queue| topology.queue(*queue));
    let broker = eventually("a cluster that serves", async || {
        let broker = Broker::connect(&place.uris).await.ok()?;
        broker.declare(&topology).await.ok()?;
        Some(broker)
    });
    let broker = broker.await;
    (place, broker)
}

/// Looks until there is something.
pub(crate) async fn eventually<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(Instant::now() < deadline, "there was not {what} within {TIMEOUT:?}");
        tokio::time::sleep(GLANCE).await;
    }
}

/// Deliveries of empty messages with these IDs.
pub(crate) async fn deliveries(broker: &Broker, ids: &[&str]) -> Vec<Delivery> {
    let queue = format!("deliveries.{}", rand::random::<u64>());
    let topology = Topology::new().queue(&queue);
    eventually("a queue", async || broker.declare(&topology).await.ok()).await;
    let sent = broker.send_all(ids.iter().map(|id| Message::to_queue(&queue).id(*id))).await;
    assert!(sent.iter().all(Result::is_ok), "{sent:?}");
    let (mut received, mut deliveries) = (Received::from(broker, &queue), Vec::new());
    while deliveries.len() < ids.len() {
        let delivery = received.next().await;
        // A failover on a busy machine causes redeliveries.
        if delivery.message_id() == ids[deliveries.len()] {
            deliveries.push(delivery);
        }
    }
    deliveries
}

/// What comes from a queue.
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
