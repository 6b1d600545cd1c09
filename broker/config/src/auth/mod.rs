//! The sections `[auth]`, `[auth-ldap]` and `[auth-http]`: the authentication backends and their order.

mod query;
mod template;
mod validate;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub(crate) use validate::problems;

use crate::{Config, Period, Secret, SourceError};
pub use query::{Condition, Operand, Query};
pub use template::{Template, Variable};

/// `[auth]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct AuthConfig {
    /// The backends that a login tries, in order. Empty = access tokens, and the users in the catalog.
    pub backends: Vec<AuthStep>,
    /// How long a node caches the answers of LDAP and HTTP backends, 0s = no cache.
    pub cache_ttl: Period,
    /// The backends whose answers are not cached.
    pub uncached_backends: Vec<Backend>,
    /// Whether refused logins are cached too.
    pub cache_refusals: bool,
    /// How long an open connection or a link uses a permission before it is checked again.
    pub recheck_interval: Period,
}

/// A source of users or permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Backend {
    /// The catalog.
    Internal,
    /// An LDAP directory.
    Ldap,
    /// An HTTP service.
    Http,
    /// Access tokens.
    Oauth,
}

/// One entry of `auth.backends`: a backend's name, or a table with `authn` and `authz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "WrittenStep", into = "WrittenStep")]
pub struct AuthStep {
    /// The backend that checks the credentials.
    pub authn: Backend,
    /// The backend that decides the permissions.
    pub authz: Backend,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields)]
#[serde(expecting = "expected \"internal\", \"ldap\", \"http\", \"oauth\" or { authn = \"…\", authz = \"…\" }")]
enum WrittenStep {
    Both(Backend),
    Split { authn: Backend, authz: Backend },
}

/// `[auth-ldap]`, with the names of RabbitMQ's plugin.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct LdapConfig {
    /// `ldap://` or `ldaps://` URLs, in the order of failover.
    pub servers: Vec<String>,
    /// Whether `ldap://` connections are upgraded to TLS.
    pub starttls: bool,
    /// The CA certificates that verify the servers, as PEM; absent = those of the system.
    pub authorities: Option<PathBuf>,
    /// Whether the servers' certificates are verified.
    pub verify: bool,
    /// A client certificate, as PEM.
    pub certificate: Option<PathBuf>,
    /// Its private key, as PEM.
    pub key: Option<PathBuf>,
    /// The time limit for connecting, and for each operation.
    pub timeout: Period,
    /// The user's DN, or the value to search for if `dn_lookup_attribute` is set.
    pub user_dn_pattern: Template,
    /// The name with which users bind, if it is not `user_dn_pattern`.
    pub user_bind_pattern: Option<Template>,
    /// The attribute by which a user's DN is searched.
    pub dn_lookup_attribute: Option<String>,
    /// The base of that search.
    pub dn_lookup_base: Option<String>,
    /// The identity for that search.
    pub dn_lookup_bind: LdapBind,
    /// Its password, if it is a DN.
    pub dn_lookup_password: Secret,
    /// The file that holds the password instead.
    pub dn_lookup_password_file: Option<PathBuf>,
    /// The identity for queries.
    pub other_bind: LdapBind,
    /// Its password, if it is a DN.
    pub other_password: Secret,
    /// The file that holds the password instead.
    pub other_password_file: Option<PathBuf>,
    /// The base of the search for nested groups; absent = `dn_lookup_base`.
    pub group_lookup_base: Option<String>,
    /// Who may connect to a virtual host; absent = every user.
    pub vhost_access: Option<Query>,
    /// Who may use a queue or an exchange; absent = every user.
    pub resource_access: Option<Query>,
    /// Who may use a routing key on a topic exchange; absent = every user.
    pub topic_access: Option<Query>,
    /// Who has each tag.
    pub tags: BTreeMap<String, Query>,
}

/// The identity with which a node searches the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LdapBind {
    /// The user who logs in.
    AsUser,
    /// No identity.
    Anonymous,
    /// A service account.
    #[serde(untagged)]
    Account(String),
}

/// `[auth-http]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct HttpAuthConfig {
    /// The URL that checks logins.
    pub user_url: Option<String>,
    /// The URL that checks access to virtual hosts.
    pub vhost_url: Option<String>,
    /// The URL that checks access to queues and exchanges.
    pub resource_url: Option<String>,
    /// The URL that checks routing keys on topic exchanges; absent = all are allowed.
    pub topic_url: Option<String>,
    /// The request method.
    pub method: HttpMethod,
    /// The time limit of a whole request.
    pub timeout: Period,
    /// A shorter time limit for connecting.
    pub connect_timeout: Option<Period>,
    /// The CA certificates that verify the service, as PEM; absent = those of the system.
    pub authorities: Option<PathBuf>,
    /// Whether the service's certificate is verified.
    pub verify: bool,
    /// A client certificate, as PEM.
    pub certificate: Option<PathBuf>,
    /// Its private key, as PEM.
    pub key: Option<PathBuf>,
}

/// How the parameters reach the HTTP backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HttpMethod {
    /// In the query string.
    Get,
    /// As a form in the body.
    Post,
}

impl Default for AuthConfig {
    fn default() -> Self {
        Self {
            backends: Vec::new(),
            cache_ttl: Period::secs(15),
            uncached_backends: Vec::new(),
            cache_refusals: false,
            recheck_interval: Period::secs(60),
        }
    }
}

impl Default for LdapConfig {
    fn default() -> Self {
        Self {
            servers: Vec::new(),
            starttls: false,
            authorities: None,
            verify: true,
            certificate: None,
            key: None,
            timeout: Period::secs(5),
            user_dn_pattern: Template::username(),
            user_bind_pattern: None,
            dn_lookup_attribute: None,
            dn_lookup_base: None,
            dn_lookup_bind: LdapBind::AsUser,
            dn_lookup_password: Secret::default(),
            dn_lookup_password_file: None,
            other_bind: LdapBind::AsUser,
            other_password: Secret::default(),
            other_password_file: None,
            group_lookup_base: None,
            vhost_access: None,
            resource_access: None,
            topic_access: None,
            tags: BTreeMap::new(),
        }
    }
}

impl Default for HttpAuthConfig {
    fn default() -> Self {
        Self {
            user_url: None,
            vhost_url: None,
            resource_url: None,
            topic_url: None,
            method: HttpMethod::Post,
            timeout: Period::secs(5),
            connect_timeout: None,
            authorities: None,
            verify: true,
            certificate: None,
            key: None,
        }
    }
}

impl Backend {
    /// Whether the backend is a server that the node has to ask.
    #[must_use]
    pub const fn is_remote(self) -> bool {
        matches!(self, Self::Ldap | Self::Http)
    }
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Internal => "internal",
            Self::Ldap => "ldap",
            Self::Http => "http",
            Self::Oauth => "oauth",
        })
    }
}

impl TryFrom<WrittenStep> for AuthStep {
    type Error = &'static str;

    fn try_from(written: WrittenStep) -> Result<Self, Self::Error> {
        match written {
            WrittenStep::Both(backend) => Ok(Self { authn: backend, authz: backend }),
            WrittenStep::Split { authn, authz: Backend::Oauth } if authn != Backend::Oauth => {
                Err("oauth can only authorize the users that it has authenticated")
            }
            WrittenStep::Split { authn, authz } => Ok(Self { authn, authz }),
        }
    }
}

impl From<AuthStep> for WrittenStep {
    fn from(AuthStep { authn, authz }: AuthStep) -> Self {
        if authn == authz { Self::Both(authn) } else { Self::Split { authn, authz } }
    }
}

impl AuthConfig {
    /// Whether the backend authenticates or authorizes in any step.
    #[must_use]
    pub fn uses(&self, backend: Backend) -> bool {
        self.backends.iter().any(|step| step.authn == backend || step.authz == backend)
    }
}

impl LdapConfig {
    /// The passwords of `dn_lookup_bind` and `other_bind`.
    ///
    /// # Errors
    /// A password file cannot be read.
    pub fn passwords(&self) -> Result<(Secret, Secret), SourceError> {
        let read = |file: &Option<PathBuf>, text: &Secret| file.as_deref().map_or(Ok(text.clone()), Secret::read);
        let dn_lookup = read(&self.dn_lookup_password_file, &self.dn_lookup_password)?;
        Ok((dn_lookup, read(&self.other_password_file, &self.other_password)?))
    }
}

impl Config {
    /// Replaces the secrets of the authentication backends, so that the configuration can be shown.
    pub fn hide_backend_secrets(&mut self) {
        for password in [&mut self.auth_ldap.dn_lookup_password, &mut self.auth_ldap.other_password] {
            if !password.expose().is_empty() {
                *password = "(not shown)".into();
            }
        }
        let HttpAuthConfig { user_url, vhost_url, resource_url, topic_url, .. } = &mut self.auth_http;
        for url in [user_url, vhost_url, resource_url, topic_url].into_iter().flatten() {
            // Services take their own credentials as user information or in the query.
            if let Some(query) = url.find('?') {
                url.replace_range(query.., "?(not shown)");
            }
            if let (Some(scheme), Some(at)) = (url.find("://"), url.rfind('@')) {
                url.replace_range((scheme + 3).min(at)..at, "(not shown)");
            }
        }
    }
}
