//! Tests the API over real HTTP, with an in-memory cluster.

mod access;
mod health;
mod incidents;
mod metrics;
mod resources;

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use warren_backup::{Backups, QueueStore};
use warren_broker::ports::ProposalError;
use warren_broker::storage::backup::Saved;
use warren_catalog::{Command, DeclareQueue, Outcome, Owner, Permissions};
use warren_client_layer::{Clients, Registry};
use warren_config::Dialect;
use warren_http_client::{Client, ClientError, Target};
use warren_message::RemoteQueue;
use warren_metrics::Metrics;
use warren_service::BoxFuture;
use warren_service::testing::{self as fake, FakeCluster};
use warren_shard::standby::{Contents, Update};
use warren_shard::step::QueueStatus;
use warren_shard::step::Totals;
use warren_standby::{Replicas, Standby};
use warren_trust::Trust;
use warren_types::NodeId;
use warren_types::QueueId;

use crate::listener::Caller;
use crate::state::Api;
use crate::{Certificate, Control, Encryption, Server, Services, Settings};

/// The parts of a node that hold no data in these tests.
struct Empty(Arc<FakeCluster>);

impl Control for Empty {
    fn awaits_peers(&self) -> bool {
        false
    }

    fn ignored_settings(&self) -> Vec<String> {
        Vec::new()
    }

    fn previous_process(&self) -> crate::PreviousProcess {
        crate::PreviousProcess::default()
    }

    fn is_starting(&self) -> bool {
        false
    }

    fn certificates(&self) -> Vec<Certificate> {
        Vec::new()
    }

    fn linked(&self) -> Vec<NodeId> {
        Vec::new()
    }

    fn forget(&self, node: NodeId, force: bool) -> BoxFuture<'_, Result<(), ProposalError>> {
        let command = Command::Forget { node, live: vec![fake::process()], force };
        let proposal = warren_broker::ports::CatalogAccess::propose(&*self.0, "", command);
        Box::pin(async { proposal.await.map(drop) })
    }
}

impl QueueStore for Empty {
    fn read(&self, _: Vec<QueueId>, _: std::time::Duration) -> tokio::sync::mpsc::Receiver<bytes::Bytes> {
        tokio::sync::mpsc::channel(1).1
    }

    fn restored(&self, _: QueueId, _: RemoteQueue) -> BoxFuture<'_, Option<Vec<std::ops::Range<u64>>>> {
        Box::pin(async { Some(Vec::new()) })
    }
}

impl warren_verification::LocalReplicas for Empty {
    fn inspect(&self, _: warren_verification::Request) -> warren_verification::Reply {
        warren_verification::Reply::NoReplica
    }
}

impl Replicas for Empty {
    fn snapshot(&self, _: warren_shard::standby::Query) -> BoxFuture<'_, Option<warren_shard::standby::Snapshot>> {
        Box::pin(async { None })
    }

    fn contents<'a>(&'a self, queues: &'a [(QueueId, u64)]) -> BoxFuture<'a, Vec<Option<Contents>>> {
        Box::pin(async { queues.iter().map(|_| None).collect() })
    }

    fn read_live(&self, _: QueueId, _: &Contents, _: u64, _: &mut usize, _: std::time::Instant) -> (Vec<Saved>, bool) {
        (Vec::new(), true)
    }

    fn follow(&self, _: QueueId, _: Update) {}
}

fn services(cluster: &Arc<FakeCluster>) -> Services {
    let empty = Arc::new(Empty(cluster.clone()));
    let registry = Arc::<Registry>::default();
    let clients = Clients::new(cluster.clone(), Arc::clone(&registry), warren_client_layer::Settings::default());
    let mqtt = warren_mqtt_state::Settings {
        exchange: "amq.topic".to_owned(),
        max_retained_size: 0,
        max_sessions_size: 0,
        memory_bytes: 0,
    };
    let mqtt = warren_mqtt_state::MqttState::new(cluster.clone(), Arc::clone(&clients), mqtt);
    Services {
        cluster: cluster.clone(),
        control: empty.clone(),
        queues: cluster.clone(),
        mqtt: mqtt.clone(),
        clients,
        links: Arc::default(),
        metrics: Arc::new(Metrics::new(cluster.clone(), cluster.clone(), registry).with_mqtt(mqtt)),
        backups: Backups::new(cluster.clone(), empty.clone()),
        verification: warren_verification::Verification::new(cluster.clone(), empty.clone()),
        standby: Standby::new(cluster.clone(), empty.clone(), empty),
    }
}

fn settings() -> Settings {
    Settings {
        dialect: Dialect::RabbitMq,
        public_metrics: true,
        has_metrics_listener: false,
        per_object_metrics: false,
        trusted_proxies: Vec::new(),
        path_prefix: String::new(),
        metrics_path: "/metrics".to_owned(),
        cors_origins: Vec::new(),
        cors_max_age: std::time::Duration::ZERO,
        headers: std::collections::BTreeMap::new(),
        session_timeout: std::time::Duration::from_secs(3600),
        node_tags: std::collections::BTreeMap::new(),
        cluster_tags: std::collections::BTreeMap::new(),
        target_size: None,
        drills: None,
        has_control_socket: false,
    }
}

struct Served {
    cluster: Arc<FakeCluster>,
    metrics: Arc<Metrics>,
    address: SocketAddr,
}

impl Served {
    async fn new() -> Self {
        Self::with(None).await
    }

    async fn with(encryption: Option<Encryption>) -> Self {
        let served = Self::without_users(encryption).await;
        served.user("boss", "administrator");
        served.user("watcher", "monitoring");
        served.user("nobody", "");
        served
    }

    async fn without_users(encryption: Option<Encryption>) -> Self {
        let cluster = Arc::new(FakeCluster::new());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let services = services(&cluster);
        let metrics = Arc::clone(&services.metrics);
        metrics.sample().await;
        let api = Server::new(services, settings(), Trust::everybody());
        tokio::spawn(api.serve(listener, crate::Additional::default(), 100, encryption));
        Self { cluster, metrics, address }
    }

    fn user(&self, name: &str, tag: &str) {
        use argon2::{Argon2, PasswordHasher, password_hash::SaltString};
        let salt = SaltString::encode_b64(b"a salt for tests").unwrap();
        let password_hash = Argon2::default().hash_password(b"secret", &salt).unwrap().to_string();
        let tags = Some(tag.to_owned()).into_iter().filter(|tag| !tag.is_empty()).collect();
        self.cluster.agree(&Command::PutUser { name: name.to_owned(), password_hash, tags });
    }

    fn queue(&self, name: &str) -> QueueId {
        self.queue_with(name, warren_catalog::Arguments::default())
    }

    fn queue_with(&self, name: &str, arguments: warren_catalog::Arguments) -> QueueId {
        let owner = Owner { process: fake::process(), connection: 1 };
        let declare = DeclareQueue { arguments, ..DeclareQueue::durable("/", name, owner) };
        match self.cluster.agree(&Command::DeclareQueue(declare)) {
            Outcome::Queue { queue, .. } => queue,
            other => panic!("{other:?}"),
        }
    }

    /// Sends a request as a user, in a thread for blocking work.
    async fn ask<T: Send + 'static>(
        &self,
        user: &str,
        how: impl FnOnce(Client) -> Result<T, ClientError> + Send + 'static,
    ) -> Result<T, ClientError> {
        let target = Target {
            node: format!("http://{}", self.address),
            authorities: None,
            username: user.to_owned(),
            password: "secret".into(),
        };
        tokio::task::spawn_blocking(move || how(Client::new(target))).await.unwrap()
    }

    async fn get(&self, user: &str, path: &'static str) -> Result<Value, ClientError> {
        self.ask(user, move |client| client.get(path, &[])).await
    }

    async fn text(&self, path: &str) -> String {
        let url = format!("http://{}{path}", self.address);
        let get = move || ureq::get(url).call().unwrap().body_mut().read_to_string().unwrap();
        tokio::task::spawn_blocking(get).await.unwrap()
    }
}

/// The fields of `response` that `of` has, too.
fn only(response: &Value, of: &Value) -> Value {
    of.as_object().unwrap().keys().map(|key| (key.clone(), response[key].clone())).collect()
}

fn status_of<T: std::fmt::Debug>(result: Result<T, ClientError>) -> u16 {
    result.unwrap_err().status().unwrap()
}

/// Sends a request with these headers, and returns the response with its body.
async fn send(
    served: &Served,
    method: &'static str,
    path: &'static str,
    headers: &[(&'static str, &str)],
    body: &'static str,
) -> (ureq::http::response::Parts, String) {
    let mut request = ureq::http::Request::builder().method(method).uri(format!("http://{}{path}", served.address));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let sent = move || {
        let agent: ureq::Agent = ureq::Agent::config_builder().http_status_as_error(false).build().into();
        let answer = match body {
            "" => agent.run(request.body(()).unwrap()),
            body => agent.run(request.body(body).unwrap()),
        };
        let (parts, mut body) = answer.unwrap().into_parts();
        (parts, body.read_to_string().unwrap())
    };
    tokio::task::spawn_blocking(sent).await.unwrap()
}
