//! The gossip transport: chitchat's messages in datagrams that are sealed with the cluster secret.
//!
//! A message that does not fit into one packet is [split](super::parts).
//!
//! The transport also makes a round cheaper, in ways that every release understands: it drops the last message of a
//! handshake if that is empty, and compresses the list of processes only if the list is long.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use chitchat::transport::{RecvOutcome, SendOutcome, Socket, Transport};
use chitchat::{ChitchatEnvelope, ChitchatMessage, ProtocolVersion};
use tokio::net::UdpSocket;
use warren_trust::{Datagrams, Trust};

use super::codec::Codec;
use super::parts::{MAX_PART, Parts};
use crate::health::loss::Exchanges;

/// The result type of chitchat's traits.
type Outcome<T> = Result<T, anyhow::Error>;

/// An upper bound on the size of a UDP datagram.
const MAX_DATAGRAM: usize = 1 << 16;
/// The largest message of chitchat, which is the largest payload of a datagram.
const MAX_MESSAGE: usize = 65_507;
/// The encoding without compression, which gossip must use with this transport.
pub(crate) const PLAIN: ProtocolVersion = ProtocolVersion::V0;
/// After a request that does not fit into one packet, this many are compressed without trying.
const COMPRESSED_REQUESTS: u32 = 100;
/// This many datagrams in a row that were already waiting are a backlog. Linux's default buffer holds about twice as many.
const BACKLOG: usize = 48;

/// Opens gossip's socket.
pub(crate) struct Sealed {
    /// Bound when the port was chosen, so that no other socket can take it before gossip starts.
    pub(crate) socket: std::net::UdpSocket,
    pub(crate) trust: Trust,
    pub(crate) exchanges: Arc<Exchanges>,
}

#[tonic::async_trait]
impl Transport for Sealed {
    async fn open(&self, _: SocketAddr) -> Outcome<Box<dyn Socket>> {
        self.socket.set_nonblocking(true)?;
        Ok(Box::new(SealedSocket {
            wire: UdpSocket::from_std(self.socket.try_clone()?)?,
            codec: Codec::new().await?,
            datagrams: Datagrams::new(self.trust.clone()),
            parts: Parts::default(),
            exchanges: Arc::clone(&self.exchanges),
            buffer: vec![0; MAX_DATAGRAM].into(),
            to_compress: 0,
            read_without_waiting: 0,
        }))
    }
}

struct SealedSocket {
    wire: UdpSocket,
    codec: Codec,
    datagrams: Datagrams,
    parts: Parts,
    exchanges: Arc<Exchanges>,
    buffer: Box<[u8]>,
    /// The number of further requests to compress. A response has the encoding of its request.
    to_compress: u32,
    /// The number of datagrams that were read since the socket was last empty.
    read_without_waiting: usize,
}

impl SealedSocket {
    async fn send_all(&self, datagrams: Vec<(SocketAddr, Vec<u8>)>) -> usize {
        let mut sent = 0;
        for (to, datagram) in datagrams {
            match self.wire.send_to(&datagram, to).await {
                Ok(bytes) => sent += bytes,
                // Gossip continues with the next round, and with other nodes.
                Err(error) => tracing::debug!(%to, %error, "cannot send a datagram"),
            }
        }
        sent
    }

    async fn send_message(&mut self, to: SocketAddr, message: &[u8]) -> usize {
        let sealed = self.parts.split(to, message).into_iter().flat_map(|part| self.datagrams.seal(to, part));
        let datagrams = sealed.map(|datagram| (to, datagram)).collect();
        self.send_all(datagrams).await
    }

    /// Reads the next datagram into the buffer.
    async fn read(&mut self) -> io::Result<(usize, SocketAddr)> {
        // A flood of datagrams must not keep other tasks from running.
        tokio::task::consume_budget().await;
        let read = self.wire.try_recv_from(&mut self.buffer);
        if read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            self.read_without_waiting = 0;
            return self.wire.recv_from(&mut self.buffer).await;
        }
        self.read_without_waiting += 1;
        if self.read_without_waiting >= BACKLOG {
            self.exchanges.note_backlog();
        }
        read
    }

    /// Waits for a datagram that contains a message, and passes the message to the codec.
    async fn receive(&mut self) -> Outcome<()> {
        loop {
            let (length, from) = match self.read().await {
                // Sessions are keyed by the address that this node sends to.
                Ok((length, from)) => (length, warren_sockets::canonical(from)),
                Err(error) if matches!(error.kind(), io::ErrorKind::OutOfMemory | io::ErrorKind::ConnectionRefused) => {
                    tracing::debug!(%error, "cannot receive a datagram");
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            let opened = self.datagrams.open(from, self.buffer.get(..length).unwrap_or_default());
            if !opened.answers.is_empty() {
                self.send_all(opened.answers).await;
            }
            let message = opened.payload.and_then(|payload| self.parts.join(from, payload));
            if let Some(message) = message.filter(|message| message.len() <= MAX_MESSAGE) {
                self.codec.decode(from, &message).await;
                return Ok(());
            }
        }
    }
}

#[tonic::async_trait]
impl Socket for SealedSocket {
    fn local_addr(&self) -> Outcome<SocketAddr> {
        Ok(self.wire.local_addr()?)
    }

    async fn send(&mut self, to: SocketAddr, mut envelope: ChitchatEnvelope) -> Outcome<SendOutcome> {
        // It carries no heartbeat, and no node waits for it.
        let empty = ChitchatMessage::Ack { delta: Default::default() };
        if envelope.message == empty {
            return Ok(SendOutcome { num_bytes_sent: 0 });
        }
        let is_request = matches!(envelope.message, ChitchatMessage::Syn { .. });
        if is_request && self.to_compress > 0 {
            self.to_compress -= 1;
            envelope.version = ProtocolVersion::V1;
        }
        let is_plain = envelope.version == PLAIN;
        let Some(message) = self.codec.encode(envelope, &mut self.buffer).await else {
            return Ok(SendOutcome { num_bytes_sent: 0 });
        };
        if is_request {
            self.exchanges.requested(to);
            if is_plain && message.len() > MAX_PART {
                self.to_compress = COMPRESSED_REQUESTS;
            }
        }
        if self.parts.needs_fragments(to, &message) {
            // If the network drops the fragments, this still tells the peer that this node reads parts.
            let announcement = ChitchatEnvelope { version: PLAIN, message: empty };
            if let Some(announcement) = self.codec.encode(announcement, &mut self.buffer).await {
                self.send_message(to, &announcement).await;
            }
        }
        Ok(SendOutcome { num_bytes_sent: self.send_message(to, &message).await })
    }

    async fn recv(&mut self) -> Outcome<RecvOutcome> {
        warren_tasks::injection::point("gossip");
        loop {
            // Chitchat may have cancelled the previous call while a message was being decoded.
            if let Some(received) = self.codec.decoded().await {
                if matches!(received.envelope.message, ChitchatMessage::SynAck { .. }) {
                    self.exchanges.responded(received.from_addr);
                }
                return Ok(received);
            }
            self.receive().await?;
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn bad_cluster() -> ChitchatEnvelope {
        ChitchatEnvelope { version: ProtocolVersion::V1, message: ChitchatMessage::BadCluster }
    }

    #[tokio::test]
    async fn empty_acknowledgements_are_dropped_and_only_long_requests_are_compressed() {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let transport = || Sealed {
            socket: std::net::UdpSocket::bind(any).unwrap(),
            trust: Trust::everybody(),
            exchanges: Arc::default(),
        };
        let mut one = transport().open(any).await.unwrap();
        let mut other = transport().open(any).await.unwrap();
        let to = other.local_addr().unwrap();
        let plain = |message| ChitchatEnvelope { version: PLAIN, message };
        other.send(one.local_addr().unwrap(), bad_cluster()).await.unwrap();
        one.recv().await.unwrap();
        one.send(to, plain(ChitchatMessage::Ack { delta: Default::default() })).await.unwrap();
        for (length, version) in [(1, PLAIN), (MAX_PART, PLAIN), (MAX_PART, ProtocolVersion::V1)] {
            let request = || ChitchatMessage::Syn { cluster_id: "x".repeat(length), digest: Default::default() };
            one.send(to, plain(request())).await.unwrap();
            assert_eq!(other.recv().await.unwrap().envelope, ChitchatEnvelope { version, message: request() });
        }
    }

    #[tokio::test]
    async fn a_backlog_is_noted_only_if_the_socket_is_never_empty() {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let exchanges = Arc::<Exchanges>::default();
        let transport = |exchanges| Sealed {
            socket: std::net::UdpSocket::bind(any).unwrap(),
            trust: Trust::everybody(),
            exchanges,
        };
        let mut sender = transport(Arc::default()).open(any).await.unwrap();
        let mut reader = transport(Arc::clone(&exchanges)).open(any).await.unwrap();
        for (burst, is_backlog) in [(BACKLOG - 1, false), (BACKLOG - 1, false), (BACKLOG + 1, true)] {
            for _ in 0..burst {
                sender.send(reader.local_addr().unwrap(), bad_cluster()).await.unwrap();
            }
            for _ in 0..burst {
                reader.recv().await.unwrap();
            }
            assert!(tokio::time::timeout(Duration::from_millis(10), reader.recv()).await.is_err());
            assert_eq!(exchanges.has_backlog(), is_backlog);
        }
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(60)).await;
        assert!(!exchanges.has_backlog());
    }

    #[tokio::test]
    async fn messages_keep_their_sender_address_after_a_malformed_datagram() {
        let secret = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(secret.path(), warren_trust::draw().unwrap()).unwrap();
        for trust in [Trust::everybody(), Trust::read(secret.path(), false).unwrap()] {
            let any = SocketAddr::from(([127, 0, 0, 1], 0));
            let transport = || Sealed {
                socket: std::net::UdpSocket::bind(any).unwrap(),
                trust: trust.clone(),
                exchanges: Arc::default(),
            };
            let mut one = transport().open(any).await.unwrap();
            let mut other = transport().open(any).await.unwrap();
            let at_one = one.local_addr().unwrap();
            let at_other = other.local_addr().unwrap();
            let answers = tokio::spawn(async move {
                for _ in 0..2 {
                    let received = other.recv().await.unwrap();
                    assert_eq!((received.from_addr, &received.envelope), (at_one, &bad_cluster()));
                }
            });
            // With a secret, the first round only establishes the session.
            let listens = async {
                for _ in 0..2 {
                    one.send(at_other, bad_cluster()).await.unwrap();
                    let _ = tokio::time::timeout(Duration::from_millis(200), one.recv()).await;
                    let junk = UdpSocket::bind(any).await.unwrap();
                    junk.send_to(b"junk", at_other).await.unwrap();
                }
            };
            listens.await;
            tokio::time::timeout(Duration::from_secs(60), answers).await.unwrap().unwrap();
        }
    }
}
