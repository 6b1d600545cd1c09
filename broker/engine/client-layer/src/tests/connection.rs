//! Listeners, the driver, limits and backpressure for more than one protocol.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, DuplexStream};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use warren_broker::storage::spool::Spool;
use warren_fake_broker::TIMEOUT;
use warren_memory::Pool;

use super::{Node, ONE, TWO, log_in, message, next_event};
use crate::connection::{AlarmNotice, Connection, Event};
use crate::driver::{self, Buffers, Driver, Input, StateMachine};
use crate::handshake::{Handshake, OpenError};
use crate::listener::{ConnectionFuture, Handler, Listener};
use crate::net::Socket;
use crate::report::Protocol;
use crate::{LimitError, Settings};

/// Logs each client in and greets it with `+`. It treats any input as a publish and echoes it, and finally sends the
/// reason for closing the connection.
struct EchoServer(&'static Protocol);

struct Echo {
    connection: Connection,
    wire: Wire,
}

#[derive(Default)]
pub(super) struct Wire {
    pub(super) input: BytesMut,
    output: BytesMut,
}

impl Handler for EchoServer {
    fn name(&self) -> &'static str {
        self.0.name
    }

    fn serve(self: Arc<Self>, driver: Driver, handshake: Handshake) -> ConnectionFuture {
        driver::serve(async move {
            let connection = log_in(&handshake, self.0).await.ok()?;
            Some((driver, Box::new(Echo { connection, wire: Wire { input: BytesMut::new(), output: "+".into() } })))
        })
    }
}

impl Buffers for Wire {
    fn input(&mut self) -> &mut BytesMut {
        &mut self.input
    }

    fn unread(&mut self) -> &mut BytesMut {
        &mut self.input
    }

    fn shrink_output(&mut self) {
        self.output = BytesMut::new();
    }

    fn output(&mut self) -> &mut impl Buf {
        &mut self.output
    }
}

impl StateMachine for Echo {
    type Buffers = Wire;
    type Work = Infallible;
    type End = String;

    fn sources(&mut self) -> (&mut Connection, &mut Wire, impl Future<Output = Infallible> + Send) {
        (&mut self.connection, &mut self.wire, std::future::pending())
    }

    fn may_read(&self) -> bool {
        self.connection.may_read()
    }

    fn on_input(&mut self, input: Input<Infallible>) -> Result<(), String> {
        match input {
            Input::Read(1..) => self.connection.mark_publisher(),
            Input::Event(Event::Report(request)) => self.connection.send_report(request, std::iter::empty()),
            Input::Event(Event::Close(reason)) => return Err(reason.to_string()),
            Input::Lost(lost) => return Err(lost.to_string()),
            _ => {}
        }
        Ok(())
    }

    fn advance(&mut self) -> Result<(), String> {
        self.wire.output.extend(self.wire.input.split());
        Ok(())
    }

    async fn finish(self: Box<Self>, driver: Driver, reason: String) {
        let Self { connection, mut wire } = *self;
        connection.close(Vec::new(), Vec::new()).wait_for_queues().await;
        wire.output.extend(reason.bytes());
        driver.close(&mut wire, TIMEOUT).await;
    }
}

#[tokio::test(start_paused = true)]
async fn output_is_flushed_while_reads_are_paused() {
    let node = Node::new(Settings::default());
    node.broker.alarm(Some("low on disk"));
    let (mut client, server) = tokio::io::duplex(64);
    // Like TLS on a full socket, this writer accepts bytes without sending them.
    let Socket { reader, writer } = server.into();
    let driver = Driver::new(Socket { reader, writer: Box::new(BufWriter::new(writer)) });
    client.write_u8(b'a').await.unwrap();
    tokio::spawn(Arc::new(EchoServer(&ONE)).serve(driver, node.handshake()));
    let mut received = [0; 2];
    timeout(TIMEOUT, client.read_exact(&mut received)).await.expect("the output was not flushed").unwrap();
    assert_eq!(&received, b"+a");

    client.write_u8(b'b').await.unwrap();
    assert!(timeout(TIMEOUT, client.read_u8()).await.is_err(), "the alarm pauses reads");
    node.broker.alarm(None);
    assert_eq!(timeout(TIMEOUT, client.read_u8()).await.unwrap().unwrap(), b'b');
}

async fn read_to_end(stream: &mut TcpStream) -> String {
    let mut text = String::new();
    timeout(TIMEOUT, stream.read_to_string(&mut text)).await.unwrap().unwrap();
    text
}

#[tokio::test]
async fn listeners_of_different_protocols_share_the_registry_and_the_sockets() {
    let node = Node::new(Settings { max_connections: 2, max_handshakes: 0, ..Settings::default() });
    let stop = CancellationToken::new();
    let mut streams = Vec::new();
    let mut tasks = Vec::new();
    let connections = TaskTracker::new();
    for protocol in [&ONE, &TWO] {
        let listener = Listener::bind((Ipv4Addr::LOCALHOST, 0).into(), None).unwrap();
        let mut stream = TcpStream::connect(listener.address()).await.unwrap();
        tasks.push(listener.spawn(
            Arc::clone(&node.clients),
            Arc::new(EchoServer(protocol)),
            connections.clone(),
            stop.clone(),
        ));
        assert_eq!(timeout(TIMEOUT, stream.read_u8()).await.unwrap().unwrap(), b'+');
        streams.push(stream);
    }
    let mut excess = TcpStream::connect(streams[0].peer_addr().unwrap()).await.unwrap();
    assert_eq!(read_to_end(&mut excess).await, "");

    let registry = node.clients.registry();
    let mut reports = registry.reports(&|_| true).await;
    reports.sort_by_key(|report| report.info.id);
    assert_eq!(reports.iter().map(|report| report.info.protocol).collect::<Vec<_>>(), [&ONE, &TWO]);
    assert_eq!(registry.close(|info, _| (*info.protocol == TWO).then(|| "by an operator".to_owned())), 1);
    assert_eq!(read_to_end(&mut streams[1]).await, "by an operator");
    assert_eq!((node.counters(&ONE).connections_closed, node.counters(&TWO).connections_closed), (0, 1));

    stop.cancel();
    assert!(read_to_end(&mut streams[0]).await.contains("'shutdown'"));
    drop(streams);
    connections.close();
    timeout(TIMEOUT, connections.wait()).await.unwrap();
    for task in tasks {
        timeout(TIMEOUT, task).await.unwrap().unwrap();
    }
    assert_eq!(registry.connections(), 0);
}

#[tokio::test]
async fn the_connection_limit_covers_all_protocols() {
    let node = Node::new(Settings { max_connections: 1, ..Settings::default() });
    let first = node.connect(&ONE).await.unwrap();
    assert_eq!(node.connect(&TWO).await.err(), Some(OpenError::Limit(LimitError::NodeConnections { limit: 1 })));
    drop(first);
    assert!(node.connect(&TWO).await.is_ok());
}

#[tokio::test]
async fn the_budgets_stop_reads() {
    let node = Node::new(Settings { publish_budget_messages: 2, output_budget: 100, ..Settings::default() });
    let mut client = node.client(&ONE).await;
    node.broker.stall(true);
    for may_read in [true, false] {
        client.publish(message("q", "a")).unwrap();
        client.end_turn();
        assert_eq!(client.connection.may_read(), may_read);
    }
    node.broker.stall(false);
    client.until(|client| client.connection.may_read()).await.unwrap();
    client.connection.end_turn(100);
    assert!(!client.connection.may_read());
}

#[tokio::test]
async fn an_alarm_blocks_only_publishers() {
    let node = Node::new(Settings::default());
    let mut client = node.client(&ONE).await;
    node.broker.alarm(Some("low on disk"));
    assert!(matches!(next_event(&mut client.connection).await, Event::Alarm));
    assert_eq!((client.connection.may_read(), client.connection.take_alarm_notice()), (true, None));
    client.connection.mark_publisher();
    assert!(client.connection.is_paused() && !client.connection.may_read());
    assert_eq!(client.connection.take_alarm_notice(), Some(AlarmNotice::Blocked("low on disk".into())));
    assert_eq!(client.connection.take_alarm_notice(), None);
    node.broker.alarm(None);
    client.until(|client| client.connection.may_read()).await.unwrap();
    assert_eq!(client.connection.take_alarm_notice(), Some(AlarmNotice::Unblocked));
}

#[tokio::test(start_paused = true)]
async fn timers_that_a_turn_starts_fire_in_order() {
    let node = Node::new(Settings::default());
    let mut connection = node.connect(&ONE).await.unwrap();
    let test = tokio::spawn(async move {
        for _ in 0..2 {
            assert!(timeout(Duration::from_secs(3), next_event(&mut connection)).await.is_err());
            connection.on_read(1_000);
            connection.context.next_timeout_check = Some(Instant::now() + Duration::from_secs(5));
            connection.context.barrier_deadline = Some(Instant::now() + Duration::from_secs(4));
            for expected in ["Idle", "BarrierTimeout", "CheckTimeouts", "Tick"] {
                assert_eq!(format!("{:?}", next_event(&mut connection).await), expected);
            }
        }
    });
    timeout(Duration::from_secs(100), test).await.unwrap().unwrap();
}

#[tokio::test]
async fn busy_queues_do_not_hide_an_alarm() {
    let node = Node::new(Settings::default());
    let mut connection = node.connect(&ONE).await.unwrap();
    let (sender, receiver) = warren_broker::delivery::events::channel(None);
    connection.context.queue_events = Some(receiver);
    (0..10).for_each(|_| sender.send(Vec::new()));
    assert!(matches!(next_event(&mut connection).await, Event::Queues(_)));
    node.broker.alarm(Some("low on disk"));
    assert!(matches!(next_event(&mut connection).await, Event::Alarm));
}

/// A node with a pool of `limit` bytes for output, and its spool.
fn node_with_spool(limit: usize, min_free: u64) -> (Node, Spool) {
    let spool = Spool::new(Pool::new(limit), &std::env::temp_dir(), min_free);
    (Node::new(Settings { spool: spool.clone(), ..Settings::default() }), spool)
}

fn pattern() -> Vec<u8> {
    (0..300_000).map(|index| (index % 251) as u8).collect()
}

/// A client that has not read its output yet, which is the [`pattern`].
async fn stalled(node: &Node) -> DuplexStream {
    let (client, server) = tokio::io::duplex(3_000);
    let connection = node.connect(&ONE).await.unwrap();
    let wire = Wire { input: BytesMut::new(), output: pattern()[..].into() };
    tokio::spawn(driver::serve(async { Some((Driver::new(server), Box::new(Echo { connection, wire }))) }));
    tokio::time::sleep(Duration::from_millis(1)).await;
    client
}

async fn read_pattern(client: &mut DuplexStream) -> bool {
    let mut received = vec![0; pattern().len()];
    timeout(TIMEOUT, client.read_exact(&mut received)).await.unwrap().is_ok() && received == pattern()
}

#[tokio::test(start_paused = true)]
async fn stalled_output_leaves_the_memory_and_arrives_in_order() {
    let (node, spool) = node_with_spool(100_000, 0);
    let mut clients = [stalled(&node).await, stalled(&node).await];
    assert_eq!(spool.bytes_on_disk(), 297_000, "the first client has filled the pool");
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(spool.pool().used(), 0);
    let reports = node.clients.registry().reports(&|_| true).await;
    assert_eq!(reports.iter().map(|report| [report.sent, report.pending]).collect::<Vec<_>>(), [[3_000, 297_000]; 2]);

    clients[0].write_u8(b'!').await.unwrap();
    assert!(read_pattern(&mut clients[0]).await);
    assert_eq!(clients[0].read_u8().await.unwrap(), b'!');
    node.clients.registry().close(|_, _| Some("closed".to_owned()));
    assert!(read_pattern(&mut clients[1]).await);
    assert_eq!(clients[1].read_u8().await.unwrap(), b'c');
    assert_eq!(spool.bytes_on_disk(), 0);
}

#[tokio::test(start_paused = true)]
async fn without_disk_space_stalled_clients_are_closed_and_others_drain() {
    let (node, spool) = node_with_spool(100_000, u64::MAX);
    let mut first = stalled(&node).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let mut second = stalled(&node).await;
    assert!(!read_pattern(&mut stalled(&node).await).await, "the overdraft is used up");
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(spool.pool().used(), 0);
    assert!(!read_pattern(&mut first).await && !read_pattern(&mut second).await);
    assert!(read_pattern(&mut stalled(&node).await).await);
}
