//! The routing of messages to MQTT subscriptions.
//!
//! A subscription with a queue is a binding whose arguments hold its filter (`subscription.rs`). A *direct* subscriber has
//! neither a queue nor a binding, and receives each message at most once:
//!
//! - `subscribers.rs`: the filters of all direct subscribers in the cluster; `peers.rs`: their exchange between nodes
//! - `fan_out.rs`: passes messages to subscribers and nodes; `run.rs`: the messages that subscribers share
//! - `subscriber.rs`: a connection's handle; `inbox.rs`: its bounded buffer
//!
//! A node announces a filter to its peers when the first direct subscriber needs it, and `SUBACK` waits for their
//! confirmation. A message crosses the network once per interested node. If a subscriber's socket is full, new messages
//! are dropped and counted. If its task only waits for a CPU, the publishers stop reading until it catches up, for at
//! most one second. Publishers therefore adapt to the speed of the cluster, but not to that of a slow client.

mod fan_out;
mod inbox;
mod peers;
mod run;
mod subscriber;
mod subscribers;
mod subscription;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use warren_convert::mqtt::{MqttPublish, Publication};
use warren_convert::view::{mark, notify};
use warren_convert::{Incoming, Metadata};
use warren_fields::ShortStr;
use warren_message::Sender;

pub use fan_out::{Outbox, Pause};
pub use run::Run;
pub use subscriber::Subscriber;
pub use subscribers::{Audience, Statistics, Subscribers};
pub use subscription::Subscription;
pub(crate) use subscription::filter_of;

use crate::operations::Published;
use crate::ports::{Addressed, Broker};
use crate::transfer::first_death;
use crate::transfer::local_channel::LocalChannel;

/// Publishes encoded [`Publication`]s on the broker's own behalf, such as wills, and returns the outcome of each. It checks
/// no permissions. Queues drop a repeated message by its [`Sender`], but direct subscribers receive it again.
/// `intercept` may change each message before it is routed, and gets its index.
pub async fn publish(
    broker: &Arc<dyn Broker>,
    vhost: &str,
    exchange: &str,
    publications: Vec<(Bytes, Sender)>,
    intercept: impl Fn(usize, &mut MqttPublish<'_>),
) -> Vec<Published> {
    let routing = broker.routing();
    let mut outbox = Outbox::default();
    let name = ShortStr::truncated(exchange);
    let route = |(index, (body, sender)): (usize, (Bytes, Sender))| {
        let Some(publication) = Publication::parse(&body) else { return Default::default() };
        let mut publish = MqttPublish::new(&name, publication, sender, false);
        intercept(index, &mut publish);
        let key = publish.address().1.as_str();
        let metadata = publish.metadata();
        let addressed = Addressed { keys: &[key], topic: publish.topic(), metadata: Some(&metadata) };
        let route = routing.route_message(vhost, exchange, addressed).unwrap_or_default();
        if let Some(view) = publish.properties() {
            publish.set_properties(untrusted(view, metadata));
        }
        let message = publish.into_message(&mut BytesMut::new());
        outbox.push(route.audience, &message);
        (route.queues, message)
    };
    let messages = publications.into_iter().enumerate().map(route).collect();
    if let Some(pause) = routing.subscribers().publish(outbox) {
        pause.await;
    }
    LocalChannel::open(Arc::clone(broker)).publish_each(messages).await
}

/// The view of a message whose publisher's permissions are unknown, so that it cannot claim to be a dead letter.
fn untrusted(view: &Bytes, metadata: Metadata) -> Bytes {
    match metadata.headers.as_ref().filter(|headers| headers.names().any(first_death::is_claimed_by)) {
        Some(headers) => {
            // The mark that hides the added header would also enable a request for notifications.
            let headers = first_death::distrust(headers);
            let headers = headers.iter().filter(|(name, _)| !notify::is_header(name)).collect();
            mark::set(&Metadata { headers: Some(headers), ..metadata }.rewrite(view))
        }
        None => view.clone(),
    }
}
