//! The description of a link. Shovels, federated exchanges, federated queues and links between sites are
//! all described by a [`LinkPlan`], which one mechanism ([`super::link`]) carries out.

use std::fmt;
use std::time::Duration;

use warren_amqp::uri::Uri;
use warren_amqp::{FieldTable, Value};
use warren_broker::authorization::Principal;
use warren_policy::Credentials;

use super::headers::Marks;
use super::subscription::Subscription;

/// The owners of a link, and the result of checking their permissions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Authority {
    /// The owners of the parameters that define the link. Each of them needs the link's permissions.
    /// Empty for links from policy files and for those that earlier releases stored.
    pub(super) owners: Vec<Principal>,
    /// Why the link must not run.
    pub(super) refusal: Option<String>,
    /// Whether the link removes `user-id`, because its owner could forge it at a remote source.
    pub(super) drops_user_id: bool,
}

impl Authority {
    /// The principal as which the link connects to this cluster.
    #[must_use]
    pub fn principal(&self) -> &Principal {
        self.owners.iter().rfind(|owner| owner.user().is_some()).unwrap_or(&Principal::Operator)
    }
}

/// The site that must answer at the far end of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FarEnd {
    /// Its cluster's name.
    pub(super) name: String,
    pub(super) credentials: Option<Credentials>,
}

/// Identifies a link in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkKey {
    /// The kind of link.
    pub kind: Kind,
    /// The virtual host that it belongs to.
    pub vhost: String,
    /// The shovel's name, or the federated queue's or exchange's.
    pub name: String,
    /// The upstream's name; empty for a shovel.
    pub upstream: String,
}

impl fmt::Display for LinkKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} in vhost '{}'", self.kind.name(), self.name, self.vhost)?;
        if self.upstream.is_empty() { Ok(()) } else { write!(f, " from {}", self.upstream) }
    }
}

/// The kind of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Moves messages from one place to another.
    Shovel,
    /// Copies messages that an upstream's exchange routes to an exchange here.
    ExchangeFederation,
    /// Moves messages from an upstream's queue to a queue here while consumers wait.
    QueueFederation,
    /// Copies messages that were published at another site of a multi-active policy.
    Site,
    /// Moves messages from another site's queue of the same name while consumers wait here.
    SiteQueue,
}

impl Kind {
    /// The name shown to operators.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Shovel => "shovel",
            Self::ExchangeFederation => "exchange-federation",
            Self::QueueFederation => "queue-federation",
            Self::Site => "site",
            Self::SiteQueue => "site-queue",
        }
    }
}

/// Where a link is defined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// In a runtime parameter. A shovel removes its parameter when it is done.
    Parameter,
    /// In the policy file.
    Policy,
}

impl Origin {
    /// RabbitMQ's word: a shovel is `dynamic` or `static`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Parameter => "dynamic",
            Self::Policy => "static",
        }
    }
}

/// When a message is acknowledged to the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AckMode {
    /// Once the target has confirmed it: no failure loses a message.
    #[default]
    OnConfirm,
    /// Once it has been written to the target's connection.
    OnPublish,
    /// As soon as the source has sent it.
    NoAck,
}

impl AckMode {
    /// The name used in parameters.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::OnConfirm => "on-confirm",
            Self::OnPublish => "on-publish",
            Self::NoAck => "no-ack",
        }
    }
}

/// When a link is done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Extent {
    /// Only when it is removed.
    #[default]
    Forever,
    /// When it has moved as many messages as its source queue held at the start.
    QueueLength,
    /// When it has moved this many messages.
    Messages(u64),
    /// When its source queue is empty.
    UntilEmpty,
    /// When it has copied its source, a stream, up to the end that the stream had on connecting.
    ToEnd,
    /// When it has fetched the messages that its source has reserved for this site.
    Reserved,
}

impl Extent {
    /// Whether the link is a one-off transfer, whose caller needs to learn of failures.
    #[must_use]
    pub const fn is_finite(self) -> bool {
        matches!(self, Self::UntilEmpty | Self::ToEnd | Self::Reserved)
    }
}

/// The complete description of a link.
#[derive(Clone, Debug, PartialEq)]
pub struct LinkPlan {
    /// Identifies the link.
    pub key: LinkKey,
    /// Where the link is defined.
    pub origin: Origin,
    /// Where messages come from.
    pub source: SourcePlan,
    /// Where messages go.
    pub target: TargetPlan,
    /// When messages are acknowledged to the source.
    pub ack: AckMode,
    /// When the link is done.
    pub extent: Extent,
    /// The link is done after this time, however much it has moved.
    pub lifetime: Option<Duration>,
    /// How the link changes messages' properties.
    pub marks: Marks,
    /// The first wait before it reconnects; the wait grows with each failure. `None`: it does not
    /// reconnect.
    pub reconnect: Option<Duration>,
    /// Whose rights it has in this cluster.
    pub authority: Authority,
}

/// The consumer argument that says where to start reading a stream, and the header that holds a
/// stream message's offset.
pub(super) const STREAM_OFFSET: &str = "x-stream-offset";

/// An offset as an AMQP value.
pub(super) fn offset(offset: u64) -> Value {
    Value::I64(i64::try_from(offset).unwrap_or(i64::MAX))
}

impl LinkPlan {
    /// Whether the link learns of each message that its destination drops for lack of a route. An AMQP 1.0 destination
    /// reports no outcome for a message that is sent settled.
    #[must_use]
    pub fn counts_unroutable(&self) -> bool {
        self.key.kind == Kind::Shovel && (self.target.address.is_none() || self.ack == AckMode::OnConfirm)
    }

    /// A standalone shovel that empties a queue into the queue of the same name at the target,
    /// which must exist.
    #[must_use]
    pub fn emptying(from: Uri, to: Uri, queue: &str, prefetch: u16, reconnect: Duration) -> Self {
        let there = || QueuePlan::existing(queue);
        Self {
            key: LinkKey {
                kind: Kind::Shovel,
                vhost: from.vhost.clone(),
                name: queue.to_owned(),
                upstream: String::new(),
            },
            origin: Origin::Policy,
            source: SourcePlan {
                uris: vec![from],
                from: From::Queue(there()),
                address: None,
                prefetch,
                consumer: FieldTable::default(),
                tag: None,
                site: None,
            },
            target: TargetPlan { uris: vec![to], to: To::Queue(there()), address: None },
            ack: AckMode::OnConfirm,
            extent: Extent::UntilEmpty,
            lifetime: None,
            marks: Marks::default(),
            reconnect: Some(reconnect),
            authority: Authority::default(),
        }
    }

    /// The changes that the link makes to messages, including those that keep publishers at the source
    /// from addressing other queues at the target.
    pub(super) fn confined_marks(&self) -> Marks {
        // Sites and migrations carry a virtual host over as a whole, with its users and permissions.
        let is_site = self.source.site.is_some();
        let mut uris = self.source.uris.iter().chain(&self.target.uris);
        let stays_in_vhost = uris.all(|uri| uri.is_local() && uri.vhost == self.key.vhost);
        Marks {
            drop_user: self.marks.drop_user || self.authority.drops_user_id,
            drop_copies: !is_site && !matches!(self.target.to, To::Exchange { key: None, .. }),
            drop_notify: self.marks.drop_notify || !(is_site || self.extent.is_finite() || stays_in_vhost),
            ..self.marks.clone()
        }
    }

    /// Removes the part of the plan that may change while the link runs.
    pub(super) fn take_subscription(&mut self) -> Subscription {
        match &mut self.source.from {
            From::Federated(from) => std::mem::take(&mut from.subscription),
            From::Queue(_) | From::Exchange { .. } => Subscription::default(),
        }
    }

    /// The same link for a stream, which is copied from this offset on, or from its beginning.
    #[must_use]
    pub fn copying(self, from: Option<u64>) -> Self {
        let from = from.map_or_else(|| Value::from("first"), offset);
        let source = SourcePlan { consumer: FieldTable::from([(STREAM_OFFSET, from)]), ..self.source };
        Self { source, extent: Extent::ToEnd, ..self }
    }
}

/// Where a link's messages come from.
#[derive(Clone, Debug, PartialEq)]
pub struct SourcePlan {
    /// The brokers' URIs, tried in turn.
    pub uris: Vec<Uri>,
    /// The queue or exchange to consume from.
    pub from: From,
    /// The address to attach to, if this end speaks AMQP 1.0. `from` is then its queue.
    pub address: Option<String>,
    /// The maximum number of unacknowledged messages.
    pub prefetch: u16,
    /// `x-…` arguments of the consumer.
    pub consumer: FieldTable,
    /// The consumer tag, if it is not the default one.
    pub tag: Option<String>,
    /// The site that must answer at the source, for links between sites. Such a link tells the
    /// target where each message comes from. One that copies from an exchange is the only consumer
    /// of its queue there, so that its messages keep their order.
    pub site: Option<FarEnd>,
}

/// The source of a link's messages.
#[derive(Clone, Debug, PartialEq)]
pub enum From {
    /// A queue.
    Queue(QueuePlan),
    /// An exchange, through a temporary queue that is deleted with the link's connection.
    Exchange {
        /// The exchange.
        name: String,
        /// The binding key.
        key: String,
    },
    /// An exchange, through a queue that outlives the connection and has the bindings of the
    /// downstream exchange.
    Federated(Federated),
}

/// An upstream's exchange, and the link's buffer there.
#[derive(Clone, Debug, PartialEq)]
pub struct Federated {
    /// The upstream's exchange, declared if it does not exist.
    pub exchange: String,
    /// Its type.
    pub kind: String,
    /// Its arguments.
    pub arguments: FieldTable,
    /// Its flags.
    pub flags: Flags,
    /// The buffer.
    pub queue: QueuePlan,
    /// The scheme that the buffer's name follows.
    pub naming: Naming,
    /// The arguments with which RabbitMQ keeps messages out of the buffer that the link would drop.
    pub hop_filter: Option<FieldTable>,
    /// The messages that the buffer is to receive.
    pub subscription: Subscription,
    /// Whether the buffer is kept when the link is removed.
    pub stays: bool,
}

/// The scheme for the name of a buffer; see [`super::buffer`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Naming {
    /// RabbitMQ's.
    Current,
    /// That of releases up to 0.4.0, which differs from RabbitMQ's for this link.
    Former,
    /// RabbitMQ's, unless the upstream has the link's buffer under this former name.
    Undecided(String),
}

/// The flags with which a link declares a queue or an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flags {
    /// Whether it survives a restart.
    pub durable: bool,
    /// Whether it is deleted with its last consumer or binding.
    pub auto_delete: bool,
}

/// A queue that a link needs.
#[derive(Clone, Debug, PartialEq)]
pub struct QueuePlan {
    /// Its name.
    pub name: String,
    /// The arguments to declare it with if it does not exist; `None`: it must exist.
    pub arguments: Option<FieldTable>,
    /// The flags to declare it with.
    pub flags: Flags,
}

impl QueuePlan {
    /// A queue that must exist.
    pub(super) fn existing(name: &str) -> Self {
        Self { arguments: None, ..Self::durable(name, FieldTable::default()) }
    }

    /// A queue that is declared as durable if it is missing.
    pub(super) fn durable(name: &str, arguments: FieldTable) -> Self {
        Self { name: name.to_owned(), arguments: Some(arguments), flags: Flags { durable: true, auto_delete: false } }
    }
}

/// Where a link's messages go.
#[derive(Clone, Debug, PartialEq)]
pub struct TargetPlan {
    /// The brokers' URIs, tried in turn.
    pub uris: Vec<Uri>,
    /// The queue or exchange to publish to.
    pub to: To,
    /// The address to attach to, if this end speaks AMQP 1.0. `to` is then its queue or exchange.
    pub address: Option<String>,
}

/// The destination of a link's messages.
#[derive(Clone, Debug, PartialEq)]
pub enum To {
    /// A queue. If it is deleted, a link that uses confirms declares it again, and no message is
    /// lost.
    Queue(QueuePlan),
    /// An exchange. Where a field is `None`, the message keeps its own value.
    Exchange {
        /// The exchange.
        name: Option<String>,
        /// The routing key.
        key: Option<String>,
    },
}
