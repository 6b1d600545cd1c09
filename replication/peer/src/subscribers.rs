//! Messages for direct MQTT subscribers, which have no queue: the filters that each node needs, and the messages that match
//! them. They are sent only when all nodes read storage format 3.

use std::sync::Arc;

use bytes::Bytes;

use crate::link::{self as wire, direct, notice::Kind};
use crate::messages::MessageError;

/// The exchange to which subscriptions belong.
#[derive(Debug, PartialEq, Eq)]
pub struct Scope {
    /// The name of the virtual host.
    pub vhost: String,
    /// The name of the exchange.
    pub exchange: String,
}

/// A message between two nodes. Its effect ends with their link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The sender now has subscribers for these filters.
    Subscribe(Arc<Scope>, Vec<String>),
    /// The sender no longer has subscribers for these filters.
    Unsubscribe(Arc<Scope>, Vec<String>),
    /// Asks for [`Notice::Synced`] with the same number when the preceding filters are in effect.
    Sync(u64),
    /// The reply to [`Notice::Sync`].
    Synced(u64),
    /// Encoded publications that match the receiver's filters.
    Publish(Arc<Scope>, Vec<Bytes>),
    /// Asks for [`Notice::Paced`] with the same number when the subscribers have caught up with the preceding publications.
    Pace(u64),
    /// The reply to [`Notice::Pace`].
    Paced(u64),
}

impl Notice {
    /// Whether it carries publications, or must keep its place among them.
    #[must_use]
    pub const fn is_traffic(&self) -> bool {
        matches!(self, Self::Publish(..) | Self::Pace(_))
    }
}

/// Converts a notice to its wire form.
#[must_use]
pub fn encode(notice: Notice) -> wire::Direct {
    let scoped = |scope: Arc<Scope>, filters, publications| wire::Scoped {
        vhost: scope.vhost.clone(),
        exchange: scope.exchange.clone(),
        filters,
        publications,
    };
    let kind = match notice {
        Notice::Subscribe(scope, filters) => Kind::Subscribe(scoped(scope, filters, Vec::new())),
        Notice::Unsubscribe(scope, filters) => Kind::Unsubscribe(scoped(scope, filters, Vec::new())),
        Notice::Publish(scope, publications) => Kind::Publish(scoped(scope, Vec::new(), publications)),
        Notice::Sync(number) => Kind::Sync(number),
        Notice::Synced(number) => Kind::Synced(number),
        Notice::Pace(number) => Kind::Pace(number),
        Notice::Paced(number) => Kind::Paced(number),
    };
    wire::Direct { secret: Bytes::new(), kind: Some(direct::Kind::Notice(wire::Notice { kind: Some(kind) })) }
}

/// Converts a notice from its wire form.
///
/// # Errors
/// [`MessageError`] if its kind is unknown.
pub fn decode(notice: wire::Notice) -> Result<Notice, MessageError> {
    let scope = |vhost, exchange| Arc::new(Scope { vhost, exchange });
    Ok(match notice.kind.ok_or(MessageError("a notice of unknown kind"))? {
        Kind::Subscribe(it) => Notice::Subscribe(scope(it.vhost, it.exchange), it.filters),
        Kind::Unsubscribe(it) => Notice::Unsubscribe(scope(it.vhost, it.exchange), it.filters),
        Kind::Publish(it) => Notice::Publish(scope(it.vhost, it.exchange), it.publications),
        Kind::Sync(number) => Notice::Sync(number),
        Kind::Synced(number) => Notice::Synced(number),
        Kind::Pace(number) => Notice::Pace(number),
        Kind::Paced(number) => Notice::Paced(number),
    })
}
