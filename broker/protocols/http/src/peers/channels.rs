//! The HTTP/2 connections to the other nodes, which stay open between requests.
//!
//! A broken connection and an abandoned attempt to connect are discarded, because they would fail a later request. A
//! request that starts before this node notices the fault still fails, so callers repeat those that change nothing.

use std::collections::HashMap;
use std::time::Duration;

use axum::http::{Request, Response};
use parking_lot::Mutex;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint, Error};
use tower::ServiceExt;
use warren_http_client::IDLE_TIMEOUT;
use warren_trust::{TcpTimeouts, Trust, coalescing_dialer};

use super::TIMEOUT;

/// The interval between pings, which give TCP something to acknowledge on an idle connection.
const KEEP_ALIVE: Duration = Duration::from_secs(1);

/// With [`KEEP_ALIVE`], these end a broken connection within three seconds, which is before its server gives up. The
/// kernel of a paused node still acknowledges packets, so this end keeps waiting for a long response such as a backup.
const TCP_TIMEOUTS: TcpTimeouts = TcpTimeouts { connect: TIMEOUT, unacknowledged: Duration::from_secs(2) };

/// How much of one response another node may send ahead. Further answers have room beside it.
const WINDOW: u32 = 1 << 20;

/// At most one channel for each address. A channel connects when it is first used, and again when its connection broke.
#[derive(Debug)]
pub(super) struct Channels {
    trust: Trust,
    by_address: Mutex<HashMap<String, Channel>>,
}

impl Channels {
    pub(super) fn new(trust: Trust) -> Self {
        Self { trust, by_address: Mutex::default() }
    }

    /// Sends a request, and waits for the head of the response. If that fails or is cancelled, the next request gets a new
    /// channel. Other requests on the old one continue.
    pub(super) async fn send(&self, address: &str, request: Request<Body>) -> Result<Response<Body>, Error> {
        let channel = self.channel(address)?;
        let mut attempt = Attempt { channels: self, address, is_answered: false };
        let response = channel.oneshot(request).await?;
        attempt.is_answered = true;
        Ok(response)
    }

    fn channel(&self, address: &str) -> Result<Channel, Error> {
        let mut channels = self.by_address.lock();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        let channel = Endpoint::from_shared(format!("http://{address}"))?
            .connect_timeout(TIMEOUT)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(IDLE_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(WINDOW)
            .initial_connection_window_size(4 * WINDOW)
            .connect_with_connector_lazy(coalescing_dialer(&self.trust, TCP_TIMEOUTS));
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}

/// Discards the channel of a request that ends without a response.
struct Attempt<'a> {
    channels: &'a Channels,
    address: &'a str,
    is_answered: bool,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if !self.is_answered {
            self.channels.by_address.lock().remove(self.address);
        }
    }
}
