//! External authentication backends: LDAP directories and HTTP services, as in RabbitMQ's plugins.
//!
//! - `request.rs`: the requests to a backend and its replies; `ldap` and `http.rs` answer them
//! - `remote.rs`: concurrency limits, outages and counters of a backend; `cache.rs`: its cached replies
//! - `account.rs`: a user who has logged in through a backend; `decisions.rs`: that user's known permissions

mod account;
mod cache;
mod decisions;
mod http;
mod ldap;
mod remote;
mod request;

use std::io;
use std::time::Duration;

use warren_config::Config;
pub use warren_config::auth::{AuthStep, Backend};

pub use account::Account;
pub use decisions::Decisions;
pub use remote::Statistics;
use remote::{Client, Remote};
use request::Request;
pub use request::{BackendError, Password, Profile, Question, ResourceKind};

/// The configured backends of one node.
#[derive(Debug)]
pub struct Backends {
    chain: Vec<AuthStep>,
    remotes: Vec<Remote>,
    recheck_interval: Duration,
}

impl Backends {
    /// Prepares the backends of a valid configuration, without connecting. Returns `None` if it lists none.
    ///
    /// # Errors
    /// A password file, certificate or key cannot be read.
    pub fn new(config: &Config) -> io::Result<Option<Self>> {
        let auth = &config.auth;
        let mut remotes = Vec::new();
        if auth.uses(Backend::Ldap) {
            remotes.push(Remote::new(Client::Ldap(Box::new(ldap::Directory::new(&config.auth_ldap)?)), auth)?);
        }
        if auth.uses(Backend::Http) {
            remotes.push(Remote::new(Client::Http(Box::new(http::Service::new(&config.auth_http)?)), auth)?);
        }
        let backends = Self { chain: auth.backends.clone(), remotes, recheck_interval: auth.recheck_interval.get() };
        Ok(Some(backends).filter(|backends| !backends.chain.is_empty()))
    }

    /// The steps that a login tries, in order.
    #[must_use]
    pub fn chain(&self) -> &[AuthStep] {
        &self.chain
    }

    /// Whether a step accepts users with the catalog alone.
    #[must_use]
    pub fn accepts_internal_users(&self) -> bool {
        self.chain.contains(&AuthStep { authn: Backend::Internal, authz: Backend::Internal })
    }

    /// Logs a user in at an LDAP or HTTP backend. Returns `None` if the backend refuses. Without a password, the
    /// caller must have verified the name in another way.
    ///
    /// # Errors
    /// The backend did not answer.
    pub async fn log_in(
        &self,
        backend: Backend,
        name: &str,
        password: Option<&Password>,
    ) -> Result<Option<Profile>, BackendError> {
        // An LDAP server accepts a bind with an empty name or password as anonymous (RFC 4513, section 5.1).
        if name.is_empty() || password.is_some_and(|password| password.expose().is_empty()) {
            return Ok(None);
        }
        self.remote(backend)?.ask(Request::Login { name: name.to_owned(), password: password.cloned() }).await
    }

    /// Discards the cached replies of all backends.
    pub fn clear_cache(&self) {
        self.remotes.iter().for_each(Remote::clear_cache);
    }

    /// The counters of each LDAP or HTTP backend.
    pub fn statistics(&self) -> impl Iterator<Item = (Backend, Statistics)> {
        self.remotes.iter().map(|remote| (remote.backend(), remote.statistics()))
    }

    fn remote(&self, backend: Backend) -> Result<&Remote, BackendError> {
        self.remotes.iter().find(|remote| remote.backend() == backend).ok_or(BackendError::NotConfigured(backend))
    }
}
