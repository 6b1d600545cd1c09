//! Sends requests to one backend: through its cache, with limited concurrency, and without long waits during an outage.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::warn;
use warren_config::auth::AuthConfig;

use crate::cache::{Cache, Key};
use crate::request::{BackendError, Reply, Request};
use crate::{Backend, http, ldap};

/// The maximum number of concurrent requests, and so of connections, to one backend.
pub(crate) const MAX_REQUESTS: usize = 32;
/// How long a request waits for one of them to finish.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a caller waits for a backend whose last request timed out. The request continues in the background, and its
/// reply ends the outage. Without this limit, each login would wait for the timeout before it tried the next backend.
const STALLED_TIMEOUT: Duration = Duration::from_millis(500);
/// The minimum time between two log lines about failures.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The counters of one backend on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Statistics {
    /// Logins and permission checks that the cache did not answer.
    pub requests: u64,
    /// Requests that failed or timed out. A refusal is not a failure.
    pub failures: u64,
    /// Logins and permission checks that the cache answered.
    pub cache_hits: u64,
}

#[derive(Debug)]
pub(crate) enum Client {
    Ldap(Box<ldap::Directory>),
    Http(Box<http::Service>),
}

#[derive(Debug)]
pub(crate) struct Remote(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    client: Client,
    cache: Cache,
    caches_refused_logins: bool,
    permits: Arc<Semaphore>,
    requests: AtomicU64,
    failures: AtomicU64,
    cache_hits: AtomicU64,
    last_log: Mutex<Option<Instant>>,
}

impl Remote {
    pub(crate) fn new(client: Client, config: &AuthConfig) -> io::Result<Self> {
        let (requests, failures, cache_hits, last_log) = Default::default();
        let is_cached = !config.uncached_backends.contains(&client.backend());
        Ok(Self(Arc::new(Shared {
            client,
            cache: Cache::new(if is_cached { config.cache_ttl.get() } else { Duration::ZERO })?,
            caches_refused_logins: config.cache_refusals,
            permits: Arc::new(Semaphore::new(MAX_REQUESTS)),
            requests,
            failures,
            cache_hits,
            last_log,
        })))
    }

    pub(crate) fn backend(&self) -> Backend {
        self.0.client.backend()
    }

    pub(crate) fn clear_cache(&self) {
        self.0.cache.clear();
    }

    pub(crate) fn statistics(&self) -> Statistics {
        let Shared { requests, failures, cache_hits, .. } = &*self.0;
        let [requests, failures, cache_hits] = [requests, failures, cache_hits].map(|counter| counter.load(Relaxed));
        Statistics { requests, failures, cache_hits }
    }

    /// Whether the backend may deny routing keys.
    pub(crate) fn checks_topics(&self) -> bool {
        match &self.0.client {
            Client::Ldap(directory) => directory.checks_topics(),
            Client::Http(service) => service.checks_topics(),
        }
    }

    /// Whether permission checks need the user's password.
    pub(crate) fn needs_password(&self) -> bool {
        matches!(&self.0.client, Client::Ldap(directory) if directory.binds_as_user())
    }

    pub(crate) async fn ask(&self, request: Request) -> Result<Reply, BackendError> {
        let shared = &self.0;
        let key = shared.cache.key(&request);
        if let Some(reply) = shared.cached(&key) {
            return Ok(reply);
        }
        let wait = if shared.is_stalled() { STALLED_TIMEOUT } else { QUEUE_TIMEOUT };
        let permit = timeout(wait, Arc::clone(&shared.permits).acquire_owned()).await;
        // Clients that reconnect together send the same requests.
        if let Some(reply) = shared.cached(&key) {
            return Ok(reply);
        }
        shared.requests.fetch_add(1, Relaxed);
        let permit = permit.map_err(|_| shared.fail("too many requests are waiting for a reply"))?;
        let is_stalled = shared.is_stalled();
        let owned = Arc::clone(shared);
        let task = tokio::spawn(warren_tasks::inherited(async move {
            let _permit = permit;
            owned.send(key, request).await
        }));
        let joined = match is_stalled {
            true => {
                timeout(STALLED_TIMEOUT, task).await.map_err(|_| BackendError::Unavailable(shared.client.backend()))?
            }
            false => task.await,
        };
        joined.map_err(|error| shared.fail(error))?
    }
}

impl Client {
    const fn backend(&self) -> Backend {
        match self {
            Self::Ldap(_) => Backend::Ldap,
            Self::Http(_) => Backend::Http,
        }
    }
}

impl Shared {
    fn is_stalled(&self) -> bool {
        match &self.client {
            Client::Ldap(directory) => directory.is_stalled(),
            Client::Http(service) => service.is_stalled(),
        }
    }

    fn cached(&self, key: &Key) -> Option<Reply> {
        self.cache.get(key).inspect(|_| _ = self.cache_hits.fetch_add(1, Relaxed))
    }

    async fn send(&self, key: Key, request: Request) -> Result<Reply, BackendError> {
        let reply = match &self.client {
            Client::Ldap(directory) => directory.answer(&request).await.map_err(|error| match error {
                ldap::Error::NoPassword => BackendError::NoPassword,
                error => self.fail(error),
            })?,
            Client::Http(service) => service.answer(&request).await.map_err(|error| self.fail(error))?,
        };
        if reply.is_some() || self.caches_refused_logins || matches!(request, Request::Check(..)) {
            self.cache.insert(key, reply.clone());
        }
        Ok(reply)
    }

    /// Counts and logs a failure.
    fn fail(&self, cause: impl std::fmt::Display) -> BackendError {
        self.failures.fetch_add(1, Relaxed);
        let backend = self.client.backend();
        let mut last_log = self.last_log.lock();
        if last_log.is_none_or(|last| last.elapsed() >= LOG_INTERVAL) {
            *last_log = Some(Instant::now());
            drop(last_log);
            warn!(%backend, cause = warren_tls::explain(cause), "authentication backend failed: its users are refused");
        }
        BackendError::Unavailable(backend)
    }
}
