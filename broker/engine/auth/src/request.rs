//! The requests to a backend, and its replies.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use warren_catalog::Verb;

use crate::Backend;

/// A user's password, as the client sent it. Its `Debug` does not show it.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Password(Arc<[u8]>);

impl Password {
    pub(crate) fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl From<&[u8]> for Password {
    fn from(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(password)")
    }
}

/// The attributes that a backend reports at a login.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Profile {
    /// The user's tags.
    pub tags: Vec<String>,
    /// The user's DN, if the backend is LDAP.
    pub dn: Option<String>,
}

/// The kind of object that a permission concerns.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ResourceKind {
    /// A queue.
    Queue,
    /// An exchange.
    Exchange,
    /// This routing key on a topic exchange.
    Topic(String),
}

impl ResourceKind {
    /// The name in requests and queries.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Exchange => "exchange",
            Self::Topic(_) => "topic",
        }
    }
}

/// An access that a backend allows or denies.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Question {
    /// The virtual host.
    pub vhost: String,
    /// The permission, and the kind and name of the object; `None` for access to the virtual host itself.
    pub resource: Option<(Verb, ResourceKind, String)>,
    /// The ID of an MQTT client, in questions about topics.
    pub client_id: Option<String>,
}

/// The user whose access is checked.
#[derive(Debug, Hash)]
pub(crate) struct Subject {
    pub(crate) name: String,
    pub(crate) profile: Profile,
    /// `None` for a link.
    pub(crate) address: Option<IpAddr>,
    /// Retained only if LDAP queries bind as the user.
    pub(crate) password: Option<Password>,
}

/// A request to a backend. Requests with equal hashes have the same reply.
#[derive(Debug, Hash)]
pub(crate) enum Request {
    Login { name: String, password: Option<Password> },
    Check(Arc<Subject>, Question),
}

/// `None` is a refusal. The profile is empty unless the request was a login.
pub(crate) type Reply = Option<Profile>;

/// Why a backend gave no answer. The texts may be shown to clients, so the cause is only logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackendError {
    /// The backend failed or timed out.
    #[error("the {0} authentication backend is unavailable")]
    Unavailable(Backend),
    /// A link's owner logged in through a backend that this node does not have.
    #[error("the {0} authentication backend is not configured on this node")]
    NotConfigured(Backend),
    /// The LDAP queries bind as the user, and this is a link or a login by certificate.
    #[error("LDAP queries without the user's password need auth-ldap.other-bind")]
    NoPassword,
}
