//! The LDAP backend, with the logins and queries of `rabbitmq_auth_backend_ldap`.
//!
//! - `connection.rs`: servers, pooled connections, binds and searches
//! - `evaluate.rs`: queries; `variables.rs`: the values of their variables, and how they are escaped

mod connection;
mod evaluate;
mod variables;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use ldap3::{LdapConnSettings, Scope, ldap_escape};
use tracing::{debug, warn};
use warren_config::Secret;
use warren_config::auth::{Condition, LdapBind, LdapConfig};

use crate::request::{Password, Profile, Question, Reply, Request, ResourceKind, Subject};
use connection::{Bind, Connection, Search, Server};
use evaluate::Evaluation;
use variables::Variables;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("timed out")]
    Timeout,
    #[error(transparent)]
    Connection(#[from] ldap3::LdapError),
    #[error("{operation} failed with result code {code}: {text}")]
    Operation { operation: &'static str, code: u32, text: String },
    #[error("the server rejected the password of {0}")]
    Rejected(String),
    #[error("a user is in too many nested groups")]
    TooManyGroups,
    #[error("the user's password is not available")]
    NoPassword,
    #[error("{}", .0.join("; "))]
    AllServers(Vec<String>),
}

pub(crate) struct Directory {
    config: LdapConfig,
    settings: LdapConnSettings,
    dn_lookup_password: Secret,
    other_password: Secret,
    servers: Vec<Server>,
    /// The index of the server that answered last, which is tried first.
    preferred: AtomicUsize,
    is_stalled: AtomicBool,
}

impl std::fmt::Debug for Directory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Directory").field("servers", &self.config.servers).finish_non_exhaustive()
    }
}

impl Directory {
    pub(crate) fn new(config: &LdapConfig) -> io::Result<Self> {
        let (dn_lookup_password, other_password) = config.passwords().map_err(io::Error::other)?;
        Ok(Self {
            config: config.clone(),
            settings: connection::settings(config)?,
            dn_lookup_password,
            other_password,
            servers: config.servers.iter().map(|url| Server::new(url)).collect(),
            preferred: AtomicUsize::new(0),
            is_stalled: AtomicBool::new(false),
        })
    }

    pub(crate) fn checks_topics(&self) -> bool {
        self.config.topic_access.as_ref().is_some_and(|query| *query.condition() != Condition::Constant(true))
    }

    pub(crate) fn binds_as_user(&self) -> bool {
        self.config.other_bind == LdapBind::AsUser
    }

    /// Whether no server answered the last request, and at least one timed out.
    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Relaxed)
    }

    /// Tries the servers in turn until one answers.
    pub(crate) async fn answer(&self, request: &Request) -> Result<Reply, Error> {
        let first = self.preferred.load(Relaxed);
        let count = self.servers.len();
        let mut failures = Vec::new();
        let mut has_timed_out = false;
        for index in (first..count).chain(0..first) {
            let server = &self.servers[index];
            let mut connection = Connection::new(server, &self.settings, self.config.timeout.get());
            let mut result = self.answer_on(&mut connection, request).await;
            if matches!(result, Err(Error::Connection(_))) && connection.is_reused() {
                // The server may have closed an idle connection.
                connection.discard();
                result = self.answer_on(&mut connection, request).await;
            }
            match result {
                Ok(reply) => {
                    if connection.release() {
                        self.is_stalled.store(false, Relaxed);
                        if index != first && self.preferred.swap(index, Relaxed) != index {
                            warn!(server = server.url, cause = failures.join("; "), "switched to another LDAP server");
                        }
                    }
                    return Ok(reply);
                }
                // Other servers would reject the password too, and count it towards a lockout.
                Err(error @ (Error::NoPassword | Error::Rejected(_) | Error::TooManyGroups)) => return Err(error),
                Err(error) => {
                    connection.discard();
                    has_timed_out |= matches!(error, Error::Timeout);
                    failures.push(format!("{}: {error}", server.url));
                }
            }
        }
        self.is_stalled.store(has_timed_out, Relaxed);
        Err(Error::AllServers(failures))
    }

    async fn answer_on(&self, connection: &mut Connection<'_>, request: &Request) -> Result<Reply, Error> {
        match request {
            Request::Login { name, password } => self.log_in(connection, name, password.as_ref()).await,
            Request::Check(subject, question) => {
                Ok(self.check(connection, subject, question).await?.then(Profile::default))
            }
        }
    }

    async fn log_in(
        &self,
        connection: &mut Connection<'_>,
        name: &str,
        password: Option<&Password>,
    ) -> Result<Reply, Error> {
        let config = &self.config;
        let variables = Variables { name, dn: None, question: None };
        let other = bind(&config.other_bind, &self.other_password);
        let lookup = bind(&config.dn_lookup_bind, &self.dn_lookup_password);
        let Some(mut dn) = variables.dn(&config.user_dn_pattern) else { return Ok(None) };
        let lookup_first = lookup.as_ref().filter(|_| config.dn_lookup_attribute.is_some());
        if let Some(lookup) = lookup_first {
            dn = self.find_dn(connection, lookup, &variables).await?.unwrap_or(dn);
        }
        let user = match password {
            Some(password) => {
                let bind_name = match &config.user_bind_pattern {
                    Some(pattern) if lookup_first.is_none() => variables.dn(pattern),
                    _ => Some(dn.clone()),
                };
                let Some(user) = bind_name.and_then(|name| Bind::user(&name, password)) else { return Ok(None) };
                if !connection.bind(&user).await? {
                    return Ok(None);
                }
                user
            }
            None => other.clone().ok_or(Error::NoPassword)?,
        };
        if lookup_first.is_none() {
            dn = self.find_dn(connection, &user, &variables).await?.unwrap_or(dn);
        }
        let variables = Variables { dn: Some(&dn), ..variables };
        let bind = Some(other.as_ref().unwrap_or(&user));
        let mut evaluation = Evaluation { connection, bind, variables, groups_base: self.groups_base() };
        let mut tags = Vec::new();
        for (tag, query) in &config.tags {
            if evaluation.holds(query.condition()).await? {
                tags.push(tag.clone());
            }
        }
        debug!(user = name, dn, ?tags, "LDAP login");
        Ok(Some(Profile { tags, dn: Some(dn) }))
    }

    /// Searches for the user's entry. Returns `None` if no lookup is configured, or not exactly one entry matches.
    async fn find_dn(
        &self,
        connection: &mut Connection<'_>,
        bind: &Bind,
        variables: &Variables<'_>,
    ) -> Result<Option<String>, Error> {
        let LdapConfig { dn_lookup_attribute, dn_lookup_base, user_dn_pattern, .. } = &self.config;
        let (Some(attribute), Some(base), Some(value)) =
            (dn_lookup_attribute, dn_lookup_base, variables.text(user_dn_pattern))
        else {
            return Ok(None);
        };
        let filter = format!("({attribute}={})", ldap_escape(value));
        let mut entries =
            connection.search(bind, Search::for_names(base, Scope::Subtree, &filter, 2)).await?.ok_or_else(|| {
                Error::Operation { operation: "the DN lookup", code: 32, text: format!("cannot read {base}") }
            })?;
        debug!(filter, found = entries.len(), "LDAP DN lookup");
        Ok(entries.pop().filter(|_| entries.is_empty()).map(|entry| entry.dn))
    }

    async fn check(&self, connection: &mut Connection<'_>, user: &Subject, question: &Question) -> Result<bool, Error> {
        let query = match question.resource {
            None => &self.config.vhost_access,
            Some((_, ResourceKind::Topic(_), _)) => &self.config.topic_access,
            Some(_) => &self.config.resource_access,
        };
        let Some(query) = query else { return Ok(true) };
        let dn = user.profile.dn.as_deref();
        let bind =
            bind(&self.config.other_bind, &self.other_password).or_else(|| Bind::user(dn?, user.password.as_ref()?));
        let variables = Variables { name: &user.name, dn, question: Some(question) };
        let mut evaluation = Evaluation { connection, bind: bind.as_ref(), variables, groups_base: self.groups_base() };
        let is_allowed = match evaluation.holds(query.condition()).await {
            // The user's password has changed since the login, which is not a failure of the directory.
            Err(Error::Rejected(_)) if self.binds_as_user() => false,
            result => result?,
        };
        debug!(user = user.name, ?question, is_allowed, "LDAP query");
        Ok(is_allowed)
    }

    fn groups_base(&self) -> &str {
        self.config.group_lookup_base.as_deref().or(self.config.dn_lookup_base.as_deref()).unwrap_or_default()
    }
}

/// The credentials of a configured identity; `None` if it is the user.
fn bind(identity: &LdapBind, password: &Secret) -> Option<Bind> {
    match identity {
        LdapBind::AsUser => None,
        LdapBind::Anonymous => Some(Bind::default()),
        LdapBind::Account(dn) => Some(Bind { name: dn.clone(), password: password.clone() }),
    }
}
