//! Encodes and decodes chitchat's messages.
//!
//! Chitchat exposes its encoding only through its own UDP socket, so one such socket is bound to the loopback address,
//! and exchanges datagrams with a second socket in this process, `tap`.
//!
//! The loopback interface can lose datagrams too, for example while a firewall is reloaded. Such a failure costs one
//! message, which gossip tolerates. The sockets are then replaced, so that a late datagram is not taken for the next one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use chitchat::ChitchatEnvelope;
use chitchat::transport::{RecvOutcome, Socket, UdpSocket as ChitchatSocket};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout, timeout_at};

/// How long to wait for a datagram from the other socket. It arrives immediately, unless it is lost or malformed.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Converts between messages and their bytes, one at a time in each direction.
pub(super) struct Codec {
    /// `None` from a failure until the next use.
    sockets: Option<Sockets>,
    /// Whether the last encoding failed, so that a lasting failure is logged once.
    is_failing: bool,
}

impl Codec {
    /// # Errors
    /// No UDP socket can be bound to a loopback address.
    pub(super) async fn new() -> Result<Self> {
        Ok(Self { sockets: Some(Sockets::open().await?), is_failing: false })
    }

    /// Returns the bytes of a message, or `None` if it was lost. `buffer` must hold the largest datagram.
    pub(super) async fn encode(&mut self, envelope: ChitchatEnvelope, buffer: &mut [u8]) -> Option<Vec<u8>> {
        let encoded = async { self.sockets().await?.encode(envelope, buffer).await }.await;
        if let Err(error) = &encoded {
            self.sockets = None;
            if !self.is_failing {
                tracing::warn!("cannot encode gossip, which needs UDP on the loopback interface: {error:#}");
            }
        }
        self.is_failing = encoded.is_err();
        encoded.ok()
    }

    /// Submits the bytes of a message. [`Self::decoded`] returns the result.
    pub(super) async fn decode(&mut self, from: SocketAddr, message: &[u8]) {
        let submitted = async { self.sockets().await?.submit(from, message).await }.await;
        if let Err(error) = submitted {
            tracing::debug!(%from, "cannot decode gossip: {error:#}");
            self.sockets = None;
        }
    }

    /// Returns the submitted message, or `None` if there is none, or it was lost or malformed. A cancelled call can be repeated.
    pub(super) async fn decoded(&mut self) -> Option<RecvOutcome> {
        let sockets = self.sockets.as_mut()?;
        let (from, deadline) = sockets.decoding?;
        match sockets.decoded(deadline).await {
            Ok(received) => Some(RecvOutcome { from_addr: from, ..received }),
            Err(error) => {
                tracing::debug!(%from, "cannot decode gossip: {error:#}");
                self.sockets = None;
                None
            }
        }
    }

    async fn sockets(&mut self) -> Result<&mut Sockets> {
        let sockets = match self.sockets.take() {
            Some(sockets) => sockets,
            None => Sockets::open().await?,
        };
        Ok(self.sockets.insert(sockets))
    }
}

/// Chitchat's socket, and the socket that is connected to it.
struct Sockets {
    chitchat: ChitchatSocket,
    tap: UdpSocket,
    tap_address: SocketAddr,
    /// The sender of the message that is being decoded, and the deadline for decoding.
    decoding: Option<(SocketAddr, Instant)>,
}

impl Sockets {
    /// Tries both families, because a machine that has disabled IPv6 can still listen on `[::]`, but lacks `::1`.
    async fn open() -> Result<Self> {
        match Self::open_on(Ipv4Addr::LOCALHOST.into()).await {
            Ok(sockets) => Ok(sockets),
            Err(_) => Self::open_on(Ipv6Addr::LOCALHOST.into()).await,
        }
    }

    async fn open_on(loopback: IpAddr) -> Result<Self> {
        let chitchat = ChitchatSocket::open((loopback, 0).into()).await?;
        let tap = UdpSocket::bind((loopback, 0)).await?;
        // A connected socket receives no datagrams from other senders.
        tap.connect(chitchat.local_addr()?).await?;
        let tap_address = tap.local_addr()?;
        Ok(Self { chitchat, tap, tap_address, decoding: None })
    }

    async fn encode(&mut self, envelope: ChitchatEnvelope, buffer: &mut [u8]) -> Result<Vec<u8>> {
        self.chitchat.send(self.tap_address, envelope).await?;
        let length = timeout(TIMEOUT, self.tap.recv(buffer)).await.context("a datagram was lost")??;
        Ok(buffer.get(..length).unwrap_or_default().to_vec())
    }

    async fn submit(&mut self, from: SocketAddr, message: &[u8]) -> Result<()> {
        self.tap.send(message).await?;
        self.decoding = Some((from, Instant::now() + TIMEOUT));
        Ok(())
    }

    async fn decoded(&mut self, deadline: Instant) -> Result<RecvOutcome> {
        loop {
            // Chitchat's socket silently drops a malformed message.
            let received =
                timeout_at(deadline, self.chitchat.recv()).await.context("it is malformed or was lost")??;
            if received.from_addr == self.tap_address {
                self.decoding = None;
                return Ok(received);
            }
        }
    }
}
