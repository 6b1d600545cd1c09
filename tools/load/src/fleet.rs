//! A fleet of idle MQTT clients. Each has a clean session and one QoS 0 subscription of its own, and reconnects as soon as
//! it loses its connection.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;
use tokio::net::TcpSocket;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use warren_amqp_client::{ClientError, DEFAULT_TIMEOUT, Socket, Transport, Uri, socket};
use warren_mqtt::{Properties, QoS};

use crate::protocol::mqtt::{Client, unique_id};
use crate::{Latencies, LoadError, LoadFuture, Quantiles};

/// The pause after a failed attempt to connect.
const RETRY: Duration = Duration::from_millis(100);
/// The clients per loopback source address. One address has too few ports for a large fleet.
const PER_ADDRESS: usize = 4_096;

/// The settings of a fleet.
#[derive(Clone, Debug)]
pub struct FleetPlan {
    /// All clients connect to the first URI. They reconnect to the others in turn, if there are any.
    pub uris: Vec<Uri>,
    /// The number of clients.
    pub clients: usize,
    /// How many clients may be connecting at a time.
    pub concurrency: usize,
    /// How long to wait until all clients are connected.
    pub timeout: Duration,
}

/// The results of connecting or reconnecting a fleet. A client is connected when its subscription is acknowledged.
#[derive(Clone, Debug, Default, Serialize)]
pub struct FleetReport {
    /// The number of connected clients. It is below the fleet's size after a timeout.
    pub connected: usize,
    /// The number of lost connections.
    pub lost: u64,
    /// The number of failed attempts to connect.
    pub failed: u64,
    /// The cause of the last failed attempt.
    pub last_error: Option<String>,
    /// The time from the start, or from the first lost connection, until all clients were connected or timed out.
    pub seconds: f64,
    /// Milliseconds from the same moment until a client was connected.
    pub latency: Quantiles,
}

#[derive(Debug)]
enum Event {
    Connected,
    Lost,
    Failed(ClientError),
}

/// A running fleet. Dropping it closes its connections.
#[derive(Debug)]
pub struct Fleet {
    plan: Arc<FleetPlan>,
    _clients: JoinSet<()>,
    events: mpsc::Receiver<(Instant, Event)>,
    connected: usize,
}

impl Fleet {
    /// Starts the clients, and waits until all are connected or the timeout has expired.
    ///
    /// # Errors
    /// The plan has no URI.
    pub fn connect(plan: FleetPlan) -> LoadFuture<'static, (Self, FleetReport)> {
        Box::pin(async move {
            plan.uris.first().ok_or(LoadError::NoUri)?;
            let (sender, events) = mpsc::channel(plan.clients.max(1));
            let begin = Instant::now();
            let permits = Arc::new(Semaphore::new(plan.concurrency));
            let plan = Arc::new(plan);
            let client = |number| stay_connected(Arc::clone(&plan), number, Arc::clone(&permits), sender.clone());
            let mut fleet = Self { _clients: (0..plan.clients).map(client).collect(), plan, events, connected: 0 };
            let report = fleet.until_connected(begin, FleetReport::default()).await;
            Ok((fleet, report))
        })
    }

    /// Waits up to `time` for a lost connection, and then until all clients are connected again or the timeout has expired.
    /// `None` if no connection was lost. Call it only when all clients are connected.
    pub async fn reconnect_within(&mut self, time: Duration) -> Option<FleetReport> {
        let (begin, event) = tokio::time::timeout(time, self.events.recv()).await.ok()??;
        let mut report = FleetReport::default();
        self.count(event, &mut report);
        Some(self.until_connected(begin, report).await)
    }

    async fn until_connected(&mut self, begin: Instant, mut report: FleetReport) -> FleetReport {
        let deadline = (begin + self.plan.timeout).into();
        let mut latencies = Latencies::default();
        while self.connected < self.plan.clients
            && let Ok(Some((at, event))) = tokio::time::timeout_at(deadline, self.events.recv()).await
        {
            if matches!(event, Event::Connected) {
                latencies.record(at.saturating_duration_since(begin).as_nanos() as u64);
            }
            self.count(event, &mut report);
        }
        FleetReport {
            connected: self.connected,
            seconds: begin.elapsed().as_secs_f64(),
            latency: latencies.quantiles(),
            ..report
        }
    }

    fn count(&mut self, event: Event, report: &mut FleetReport) {
        match event {
            Event::Connected => self.connected += 1,
            Event::Lost => {
                self.connected -= 1;
                report.lost += 1;
            }
            Event::Failed(error) => {
                report.failed += 1;
                report.last_error = Some(error.to_string());
            }
        }
    }
}

async fn stay_connected(
    plan: Arc<FleetPlan>,
    number: usize,
    permits: Arc<Semaphore>,
    events: mpsc::Sender<(Instant, Event)>,
) {
    let id = unique_id();
    let Some((mut uri, others)) = plan.uris.split_first() else { return };
    let mut fallbacks = others.iter().cycle().skip(number % others.len().max(1));
    let mut has_connected = false;
    // The receiver is dropped only together with this task.
    let report = async |event| _ = events.send((Instant::now(), event)).await;
    loop {
        let permit = permits.acquire().await;
        let opened = Box::pin(connect(uri, number, &id)).await;
        drop(permit);
        match opened {
            Ok(mut client) => {
                has_connected = true;
                report(Event::Connected).await;
                while socket::turn(&mut client, std::future::pending()).await.is_ok() && client.next_packet().is_ok() {}
                report(Event::Lost).await;
            }
            Err(error) => {
                report(Event::Failed(error)).await;
                tokio::time::sleep(RETRY).await;
            }
        }
        if has_connected {
            uri = fallbacks.next().unwrap_or(uri);
        }
    }
}

async fn connect(uri: &Uri, number: usize, id: &str) -> Result<Client, ClientError> {
    let socket = match uri.authority.parse::<SocketAddrV4>() {
        Ok(address) if address.ip().is_loopback() && uri.tls.is_none() => {
            let source = Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + (number / PER_ADDRESS) as u32);
            let transport = connect_from(source, address).await;
            Socket::new(transport.map_err(|error| ClientError::Io { uri: uri.clone().into(), error })?, uri)
        }
        _ => Socket::connect(uri, DEFAULT_TIMEOUT).await?,
    };
    let mut client = Client::open(socket, DEFAULT_TIMEOUT, id, Properties::default()).await?;
    client.subscribe(&format!("devices/{id}"), QoS::AtMostOnce).await?;
    Ok(client)
}

async fn connect_from(source: Ipv4Addr, address: SocketAddrV4) -> std::io::Result<Transport> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::from((source, 0)))?;
    let stream = socket.connect(address.into()).await?;
    stream.set_nodelay(true)?;
    Ok(Transport::Tcp(stream))
}
