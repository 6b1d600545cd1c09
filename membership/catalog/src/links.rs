//! The objects that links of other clusters keep here, and the objects that cannot have links.
//!
//! A link that copies from an exchange has a *buffer*, a queue that holds its messages while it is disconnected. If
//! this cluster supports it, the link also has a *tap*: an internal exchange that receives every message of its source
//! exchange. A tap refers to its source by name and is not bound to it. It therefore does not affect the source's
//! routing decision, and still works after the source was deleted and redeclared.

use std::fmt;
use std::sync::Arc;

use warren_policy::{Limits, Link, Overflow, Policy, QueueType};
use warren_types::QueueId;

use super::arguments;
use super::command::DeclareQueue;
use super::kinds::ExchangeKind;
use super::outcome::Change;
use super::pattern::Pattern;
use super::policies::Policies;
use super::queues::Queue;
use super::topology::Exchange;
use super::value::{Arguments, Value};
use super::{Capability, State};

/// The argument that marks a buffer, and its value. RabbitMQ's federation uses the same.
pub const PURPOSE: (&str, &str) = ("x-internal-purpose", "federation");
/// The argument that names a site. On a buffer it is the site that the messages are for; on a consumer, the site whose
/// link it is.
pub const FOR_SITE: &str = "x-warren-site";
/// The arguments of a buffer that follow the definition of its link.
const LINK_ARGUMENTS: [&str; 3] = ["x-message-ttl", "x-expires", FOR_SITE];
/// The argument that makes an exchange a tap. Its value is the name of the source exchange.
pub const TAP_OF: &str = "x-warren-tap-of";
/// The binding argument that lists the clusters through which a link has passed the binding on, latest first.
pub const BOUND_FROM: &str = "x-bound-from";

/// The header that lists the clusters from which links have brought a message, latest first.
pub const RECEIVED_FROM: &str = "x-received-from";
/// The component of the parameters that define shovels.
pub const SHOVEL: &str = "shovel";
/// The component of the hidden parameters that hold a shovel's position in its stream. Each has its shovel's name.
pub const SHOVEL_POSITION: &str = "shovel-position";

/// The exchange whose messages a queue buffers for a link; `None` if the queue is not a buffer.
#[must_use]
pub fn buffered_exchange<'a>(name: &'a str, arguments: &Arguments) -> Option<&'a str> {
    let (exchange, _) = name.strip_prefix("federation: ")?.split_once(" -> ")?;
    (arguments.get(PURPOSE.0).and_then(Value::as_str) == Some(PURPOSE.1)).then_some(exchange)
}

/// The source exchange of a tap with these arguments.
#[must_use]
pub fn tapped(arguments: &Arguments) -> Option<&str> {
    arguments.get(TAP_OF)?.as_str()
}

/// The limits that a policy sets for the buffer of an exchange. A pattern that also matches the exchange's own name was
/// not written for buffers, so only its backpressure applies. Redeliveries are the link's failures and never count.
pub(super) fn buffer_limits(policy: &Policy, exchange: &str) -> Limits {
    let Limits { max_length, max_length_bytes, overflow, .. } = policy.limits;
    if !Pattern::new(policy.pattern.clone()).is_match(exchange) {
        Limits { delivery_limit: None, ..policy.limits.clone() }
    } else if overflow == Some(Overflow::RejectPublish) {
        Limits { max_length, max_length_bytes, overflow, ..Limits::default() }
    } else {
        Limits::default()
    }
}

/// An object that the link of its policy does not support.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkConflict {
    /// The object's virtual host.
    pub vhost: String,
    /// The object, such as `queue 'orders'`.
    pub object: String,
    /// The name of the policy.
    pub policy: String,
    /// The reason.
    pub reason: &'static str,
    /// Whether new objects and policies are refused for it. RabbitMQ accepts any federation policy, so Warren does too.
    pub is_refused: bool,
}

impl fmt::Display for LinkConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { vhost, object, policy, reason, .. } = self;
        write!(f, "the mode of policy '{policy}' does not support {object} in vhost '{vhost}': {reason}")
    }
}

impl LinkConflict {
    fn new(policy: &Policy, object: String, reason: &'static str) -> Self {
        let is_refused = matches!(policy.link, Some(Link::Sites(_) | Link::Shovel(_)));
        Self { vhost: policy.vhost.clone(), object, policy: policy.name.clone(), reason, is_refused }
    }
}

impl Queue {
    /// Whether it buffers messages for a link of another cluster.
    #[must_use]
    pub fn is_link_buffer(&self) -> bool {
        buffered_exchange(&self.name, &self.arguments).is_some()
    }

    /// Whether a policy can give it a link. Other queues belong to a connection, an exchange or a link.
    #[must_use]
    pub fn may_have_link(&self) -> bool {
        self.exclusive.is_none() && self.hidden_queue_of.is_none() && !self.is_link_buffer()
    }
}

impl Exchange {
    /// Whether it routes each message to only one of its bindings.
    #[must_use]
    pub fn picks_one_binding(&self) -> bool {
        use ExchangeKind::{ConsistentHash, LocalRandom, ModulusHash, Random};
        matches!(self.routes_as(), ConsistentHash | ModulusHash | Random | LocalRandom)
    }
}

impl Policies {
    fn queue_conflict(&self, vhost: &str, name: &str, kind: QueueType, is_partitioned: bool) -> Option<LinkConflict> {
        let policy = self.matching(vhost, name, kind).next()?;
        let reason = match policy.link.as_ref()? {
            link if kind == QueueType::Stream && !matches!(link, Link::Shovel(_)) => {
                "a link removes the messages that it moves, and a stream keeps them"
            }
            _ if policy.prepared.is_some() => "a link would move prepared messages before they are committed",
            Link::Sites(_) if is_partitioned => "partitioned queues cannot be shared",
            _ => return None,
        };
        Some(LinkConflict::new(policy, format!("queue '{name}'"), reason))
    }

    /// A policy may share a queue that already has message groups. The queue then keeps its messages.
    fn group_conflict(&self, queue: &Queue) -> Option<LinkConflict> {
        let policy = self.matching(&queue.vhost, &queue.name, queue.kind()).next()?;
        (matches!(policy.link, Some(Link::Sites(_))) && self.message_groups(queue).is_some()).then(|| {
            let reason = "sites do not share an order, so the messages of groups stay at this site";
            LinkConflict { is_refused: false, ..LinkConflict::new(policy, format!("queue '{}'", queue.name), reason) }
        })
    }

    /// The conflict between an exchange that routes as `kind` and its policy.
    #[must_use]
    pub fn exchange_conflict(&self, vhost: &str, name: &str, kind: ExchangeKind) -> Option<LinkConflict> {
        let policy =
            self.of_exchange(vhost, name).filter(|it| it.link.is_some() && kind == ExchangeKind::LocalRandom)?;
        let reason = "x-local-random drops a message unless a queue is on the node that runs the link";
        Some(LinkConflict::new(policy, format!("exchange '{name}'"), reason))
    }

    /// The conflict that a new queue would have with its policy. The catalog itself refuses partitions for a shared queue.
    #[must_use]
    pub fn declaration_conflict(&self, declare: &DeclareQueue) -> Option<LinkConflict> {
        let DeclareQueue { vhost, name, arguments, exclusive, .. } = declare;
        let may_have_link = !exclusive && buffered_exchange(name, arguments).is_none();
        self.queue_conflict(vhost, name, arguments::queue_type(arguments), false).filter(|_| may_have_link)
    }
}

impl State {
    /// The existing objects that conflict with their links under these policies.
    #[must_use]
    pub fn link_conflicts(&self, policies: &Policies) -> Vec<LinkConflict> {
        if !policies.has_links() {
            return Vec::new();
        }
        let queues = self.whole_queues().filter(|(_, queue)| queue.may_have_link()).filter_map(|(id, queue)| {
            let is_partitioned = self.partitioning(id).count() > 1;
            let conflict = policies.queue_conflict(&queue.vhost, &queue.name, queue.kind(), is_partitioned);
            conflict.or_else(|| policies.group_conflict(queue))
        });
        let exchanges = self.vhosts().flat_map(|(vhost, contents)| {
            let public = contents.exchanges.iter().filter(|(_, exchange)| !exchange.internal);
            public.filter_map(move |(name, exchange)| policies.exchange_conflict(vhost, name, exchange.routes_as()))
        });
        queues.chain(exchanges).collect()
    }

    /// Updates an existing buffer with the arguments of the link that declares it, which may have replaced another
    /// link. Returns `None` if the declaration does not name such a buffer.
    pub(super) fn take_over_buffer(&mut self, declare: &DeclareQueue, changes: &mut Vec<Change>) -> Option<QueueId> {
        buffered_exchange(&declare.name, &declare.arguments).filter(|_| self.supports(Capability::LinkBuffers))?;
        let (id, buffer) = self.queue_named(&declare.vhost, &declare.name).ok()?;
        if !buffer.is_link_buffer() || buffer.exclusive.is_some() || arguments::check_queue(declare).is_err() {
            return None;
        }
        let kept = buffer.arguments.iter().filter(|(key, _)| !LINK_ARGUMENTS.contains(&key.as_str()));
        let given = declare.arguments.iter().filter(|(key, _)| LINK_ARGUMENTS.contains(&key.as_str()));
        let arguments: Arguments = kept.chain(given).map(|(key, value)| (key.clone(), value.clone())).collect();
        if arguments != *buffer.arguments {
            self.amend(id, changes, |buffer, _| buffer.arguments = Arc::new(arguments));
        }
        Some(id)
    }

    /// Earlier versions accepted the argument of taps without checking the permission to read the source.
    pub(super) fn remove_unchecked_taps(&mut self) {
        for exchange in self.vhosts.values_mut().flat_map(|vhost| vhost.exchanges.values_mut()) {
            exchange.arguments.remove(TAP_OF);
        }
    }
}
