//! Listeners, limits and backpressure for more than one protocol.

use std::net::Ipv4Addr;
use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use warren_fake_broker::TIMEOUT;

use super::{Node, ONE, TWO, log_in, message};
use crate::connection::{AlarmNotice, Event};
use crate::handshake::{Handshake, OpenError};
use crate::listener::{ConnectionFuture, Handler, Listener};
use crate::net::Socket;
use crate::report::Protocol;
use crate::{LimitError, Settings};

/// Logs each client in and sends it `+`, followed later by the reason for closing its connection.
struct Greeter(&'static Protocol);

impl Handler for Greeter {
    fn name(&self) -> &'static str {
        self.0.name
    }

    fn serve(self: Arc<Self>, mut socket: Socket, handshake: Handshake) -> ConnectionFuture {
        Box::pin(async move {
            let mut connection = log_in(&handshake, self.0).await.unwrap();
            socket.writer.write_all(b"+").await.unwrap();
            let reason = loop {
                connection.end_turn(0);
                match connection.next_event().await {
                    Event::Report(request) => connection.send_report(request, std::iter::empty()),
                    Event::Close(reason) => break reason,
                    _ => {}
                }
            };
            connection.close(Vec::new(), Vec::new()).wait_for_queues().await;
            socket.writer.write_all(reason.to_string().as_bytes()).await.unwrap();
        })
    }
}

async fn read_to_end(stream: &mut TcpStream) -> String {
    let mut text = String::new();
    timeout(TIMEOUT, stream.read_to_string(&mut text)).await.unwrap().unwrap();
    text
}

#[tokio::test]
async fn listeners_of_different_protocols_share_the_registry_and_the_sockets() {
    let node = Node::new(Settings { max_connections: 2, max_handshakes: 0, ..Settings::default() });
    let (stop, mut streams, mut tasks) = (CancellationToken::new(), Vec::new(), Vec::new());
    for protocol in [&ONE, &TWO] {
        let listener = Listener::bind((Ipv4Addr::LOCALHOST, 0).into(), None).unwrap();
        let mut stream = TcpStream::connect(listener.address()).await.unwrap();
        tasks.push(listener.spawn(Arc::clone(&node.clients), Arc::new(Greeter(protocol)), stop.clone()));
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
    assert!(matches!(client.connection.next_event().await, Event::Alarm));
    assert_eq!((client.connection.may_read(), client.connection.take_alarm_notice()), (true, None));
    client.connection.mark_publisher();
    assert!(client.connection.is_paused() && !client.connection.may_read());
    assert_eq!(client.connection.take_alarm_notice(), Some(AlarmNotice::Blocked("low on disk".into())));
    assert_eq!(client.connection.take_alarm_notice(), None);
    node.broker.alarm(None);
    client.until(|client| client.connection.may_read()).await.unwrap();
    assert_eq!(client.connection.take_alarm_notice(), Some(AlarmNotice::Unblocked));
}
