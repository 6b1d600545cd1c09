//! Creates the queues and exchanges that a drill needs beside its own queue, and removes them all.

use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::Value;
use warren_amqp::uri::Uri;
use warren_amqp::{PropertiesBuilder, ShortStr, basic, exchange, queue};
use warren_amqp_client::{CHANNEL, ClientError};
use warren_http_client::encode;
use warren_load::Topology;
use warren_local_cluster::Interrupts;

use super::Deployed;
use super::scope::{self, Path};
use super::site::{Site, connect};
use crate::evidence::Observation;
use crate::policy::Mode;
use crate::{Evidence, FaultError, containment};

/// The pause between two attempts to remove an object.
const RETRY: Duration = Duration::from_millis(500);

/// Declares a fanout exchange. With `is_bound`, it is bound to the queue of the same name. Its argument keeps a
/// policy's alternate exchange from getting the messages without a route.
async fn declare_exchange(uri: &Uri, name: &ShortStr, is_bound: bool) -> Result<(), ClientError> {
    let mut client = connect(uri).await?;
    let kind = ShortStr::truncated("fanout");
    let arguments =
        [(ShortStr::truncated("alternate-exchange"), containment::nowhere(name.as_str()))].into_iter().collect();
    client
        .call(
            CHANNEL,
            &exchange::Declare { exchange: name.clone(), kind, durable: true, arguments, ..Default::default() },
        )
        .await?;
    if is_bound {
        client
            .call(CHANNEL, &queue::Bind { queue: name.clone(), exchange: name.clone(), ..Default::default() })
            .await?;
    }
    client.close().await
}

async fn delete_exchange(uri: &Uri, name: &ShortStr) -> Result<(), ClientError> {
    let mut client = connect(uri).await?;
    client.call(CHANNEL, &exchange::Delete { exchange: name.clone(), ..Default::default() }).await?;
    client.close().await
}

/// Fails unless the queue exists.
async fn find_queue(uri: &Uri, name: &ShortStr) -> Result<(), ClientError> {
    let mut client = connect(uri).await?;
    client.call(CHANNEL, &queue::Declare { queue: name.clone(), passive: true, ..Default::default() }).await?;
    client.close().await
}

/// Publishes a message without a stamp, which the drill's consumer ignores.
async fn probe(uri: &Uri, exchange: &ShortStr) -> Result<(), ClientError> {
    let mut client = connect(uri).await?;
    let publish = basic::Publish { exchange: exchange.clone(), ..Default::default() };
    let frame_max = client.frame_max();
    client.out.publish(CHANNEL, &publish, &PropertiesBuilder::default().encode(), &Bytes::new(), frame_max);
    client.close().await
}

impl Deployed {
    /// Declares the queue or exchange at the other end of the link. It must exist before the link would create it,
    /// unless [`Self::adopt_destination`] replaces it.
    pub(super) fn create_far_end(&self, topology: &Topology) -> Result<(), FaultError> {
        if self.scope.path == Path::Local || self.scope.link_declares_destination {
            return Ok(());
        }
        let uri = self.other()?.check_login(&self.runtime)?;
        match self.scope.path {
            Path::InboundExchange => self.runtime.block_on(declare_exchange(&uri, &topology.queue_of(0), false))?,
            _ => self.runtime.block_on(topology.declare(&uri))?,
        }
        Ok(())
    }

    /// Waits until the shovel has declared its destination at the other end, which proves that it leads there. Then it
    /// replaces that queue by one with the drill's arguments.
    pub(super) fn adopt_destination(&self, topology: &Topology) -> Result<(), FaultError> {
        if !self.scope.link_declares_destination {
            return Ok(());
        }
        let far = self.other()?.check_login(&self.runtime)?;
        let name = topology.queue_of(0);
        let found = Evidence::collect(&"link the queues", self.deployment.timeout, &self.interrupts, || {
            Ok(Observation::of(self.runtime.block_on(find_queue(&far, &name)).is_ok(), String::new()))
        });
        if let Err(FaultError::NoEffect { .. }) = found {
            return Err(FaultError::Refused(format!(
                "the shovel has not declared '{name}' at the other end; if its `dest-uri` leads elsewhere, delete the \
                 empty queue there"
            )));
        }
        found?;
        self.runtime.block_on(topology.delete(&far))?;
        Ok(self.runtime.block_on(topology.declare(&far))?)
    }

    /// Checks at both ends that nothing passes the drill's messages on.
    pub(super) fn check_containment(&self, topology: &Topology) -> Result<(), FaultError> {
        let is_exchange = self.scope.path == Path::InboundExchange;
        let tested = self.scope.policy.as_deref().filter(|_| !is_exchange);
        containment::check_queues(&self.here, self.here.vhost(), topology, tested)?;
        let Some(other) = self.other.as_ref().filter(|other| self.scope.path != Path::Local && other.has_api()) else {
            return Ok(());
        };
        let vhost = other.check_login(&self.runtime)?.vhost;
        containment::check_firehose(other, &vhost)?;
        if is_exchange {
            return scope::check_buffer(other, &vhost, topology.queue_of(0).as_str(), &self.here.view()?.cluster);
        }
        // The node that answers may not have applied the declaration yet, so a failed request is repeated.
        let check =
            || containment::check_queues(other, &vhost, topology, None).map(|()| Observation::Effect(String::new()));
        Evidence::collect(&"declare the other end", self.deployment.timeout, &self.interrupts, check).map(drop)
    }

    /// Binds the drill's queue to a linked exchange, and returns the exchange once the other end forwards to it. Until
    /// then, the other end would confirm messages without a route.
    pub(super) fn connect_exchanges(&self) -> Result<Option<ShortStr>, FaultError> {
        let Some(topology) = self.topology.as_ref().filter(|_| self.scope.path == Path::InboundExchange) else {
            return Ok(None);
        };
        let name = topology.queue_of(0);
        let far = self.other()?.check_login(&self.runtime)?;
        self.runtime.block_on(declare_exchange(&self.here.check_login(&self.runtime)?, &name, true))?;
        Evidence::collect(&"link the exchanges", self.deployment.timeout, &self.interrupts, || {
            self.runtime.block_on(probe(&far, &name))?;
            let has_arrived = self.here.queue(name.as_str())?.is_some_and(|row| row.ready > 0);
            Ok(Observation::of(has_arrived, "no message has arrived from the other end".to_owned()))
        })?;
        Ok(Some(name))
    }

    /// Removes the objects of the last drill at both ends. Returns whether that has succeeded.
    pub(super) fn remove_objects(&mut self) -> bool {
        let Some(topology) = self.topology.take() else { return true };
        let name = topology.queue_of(0);
        let mut result = self.remove_from(&self.here, &topology);
        if let Some(other) = self.other.as_ref().filter(|_| self.scope.path != Path::Local) {
            // A link that still runs would declare its other end again.
            let has_ended = Evidence::collect(&"end the link", self.deployment.timeout, &Interrupts::default(), || {
                Ok(Observation::of(!self.is_linked(name.as_str())?, "it is running".to_owned()))
            });
            result = result.and(self.remove_from(other, &topology)).and(has_ended.map(drop));
            // The same holds for the link of another site to this one.
            if self.scope.mode == Mode::MultiActive {
                std::thread::sleep(RETRY);
                result = result.and(self.remove_from(&self.here, &topology));
            }
        }
        if let Err(error) = &result {
            (self.log)(&format!("cannot remove the queues {}-…, which expire after a day: {error}", topology.prefix));
        }
        result.is_ok()
    }

    fn is_linked(&self, name: &str) -> Result<bool, FaultError> {
        let list = |kind: &str| {
            self.here.ask(|client| client.get::<Vec<Value>>(&format!("/api/{kind}/{}", encode(self.here.vhost())), &[]))
        };
        Ok([list("shovels")?, list("federation-links")?].concat().iter().any(|link| link["name"] == name))
    }

    fn remove_from(&self, site: &Site, topology: &Topology) -> Result<(), FaultError> {
        let deadline = Instant::now() + self.deployment.timeout;
        loop {
            let removed = site.check_login(&self.runtime).and_then(|uri| {
                if self.scope.path == Path::InboundExchange {
                    self.runtime.block_on(delete_exchange(&uri, &topology.queue_of(0)))?;
                }
                Ok(self.runtime.block_on(topology.delete(&uri))?)
            });
            if removed.is_ok() || Instant::now() > deadline {
                return removed;
            }
            std::thread::sleep(RETRY);
        }
    }
}
