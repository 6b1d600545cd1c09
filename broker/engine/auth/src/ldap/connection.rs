//! Connections to one LDAP server. They are pooled, and every request binds again before it uses one.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, LdapResult, Scope, SearchEntry, SearchOptions, SearchResult};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tracing::debug;
use warren_config::Secret;
use warren_config::auth::LdapConfig;

use super::Error;
use crate::request::Password;

/// The attribute list that requests only the DN.
const NO_ATTRIBUTES: &str = "1.1";
/// A connection that was idle for longer is not reused, because a firewall may have dropped it silently.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A search for at most `limit` entries, each with one attribute.
pub(super) struct Search<'a> {
    pub(super) base: &'a str,
    pub(super) scope: Scope,
    pub(super) filter: &'a str,
    pub(super) attribute: &'a str,
    pub(super) limit: u16,
}

impl<'a> Search<'a> {
    /// A search that requests only DNs.
    pub(super) fn for_names(base: &'a str, scope: Scope, filter: &'a str, limit: u16) -> Self {
        Self { base, scope, filter, attribute: NO_ATTRIBUTES, limit }
    }
}

// Result codes of RFC 4511, appendix A.
const SUCCESS: u32 = 0;
const SIZE_LIMIT_EXCEEDED: u32 = 4;
const REFERRAL: u32 = 10;
const CONSTRAINT_VIOLATION: u32 = 19;
const NO_SUCH_OBJECT: u32 = 32;
const INVALID_DN_SYNTAX: u32 = 34;
const INAPPROPRIATE_AUTHENTICATION: u32 = 48;
const INVALID_CREDENTIALS: u32 = 49;
const INSUFFICIENT_ACCESS_RIGHTS: u32 = 50;
const UNWILLING_TO_PERFORM: u32 = 53;

/// The TLS settings for all servers.
pub(super) fn settings(config: &LdapConfig) -> io::Result<LdapConnSettings> {
    let settings = LdapConnSettings::new().set_starttls(config.starttls);
    if !config.starttls && !config.servers.iter().any(|url| url.starts_with("ldaps://")) {
        return Ok(settings);
    }
    if !config.verify {
        // ldap3 then uses the process's default provider. An error means that one is installed already.
        let _ = ring::default_provider().install_default();
        return Ok(settings.set_no_tls_verify(true));
    }
    let authorities = match &config.authorities {
        Some(file) => file,
        None => warren_tls::system_authorities()?,
    };
    let tls = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(warren_tls::invalid)?
        .with_root_certificates(warren_tls::authorities(authorities)?);
    let tls = match (&config.certificate, &config.key) {
        (Some(certificate), Some(key)) => tls
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(warren_tls::identity(certificate, key, None)?))),
        _ => tls.with_no_client_auth(),
    };
    Ok(settings.set_config(Arc::new(tls)))
}

/// The credentials of a simple bind. The default is anonymous.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Bind {
    pub(super) name: String,
    pub(super) password: Secret,
}

impl Bind {
    /// A user's credentials; `None` if a server would treat them as anonymous, or the password is not text.
    pub(super) fn user(name: &str, password: &Password) -> Option<Self> {
        let password = std::str::from_utf8(password.expose()).ok()?;
        // Servers written in C may stop at a NUL.
        let is_blank = |text: &str| text.is_empty() || text.contains('\0');
        (!is_blank(name.trim()) && !is_blank(password))
            .then(|| Self { name: name.to_owned(), password: password.into() })
    }
}

/// A server and its idle connections. The limit on concurrent requests bounds their number.
pub(super) struct Server {
    pub(super) url: String,
    idle: Mutex<Vec<(Socket, Instant)>>,
}

impl Server {
    pub(super) fn new(url: &str) -> Self {
        Self { url: url.to_owned(), idle: Mutex::default() }
    }

    fn take_idle(&self) -> Option<Socket> {
        let mut idle = self.idle.lock();
        idle.retain(|(_, since)| since.elapsed() < IDLE_TIMEOUT);
        idle.pop().map(|(socket, _)| socket)
    }
}

struct Socket {
    ldap: Ldap,
    /// The task that owns the stream. Dropping it closes the connection.
    _driver: JoinSet<()>,
}

/// One request's connection. It connects on first use, because many queries do not need the directory.
pub(super) struct Connection<'a> {
    server: &'a Server,
    settings: &'a LdapConnSettings,
    timeout: Duration,
    socket: Option<Socket>,
    is_reused: bool,
    bound: Option<Bind>,
}

impl<'a> Connection<'a> {
    pub(super) fn new(server: &'a Server, settings: &'a LdapConnSettings, timeout: Duration) -> Self {
        Self { server, settings, timeout, socket: None, is_reused: false, bound: None }
    }

    /// Whether the connection came from the pool.
    pub(super) fn is_reused(&self) -> bool {
        self.is_reused
    }

    /// Closes the connection after a failure, together with the idle ones, which are probably broken too.
    pub(super) fn discard(&mut self) {
        self.socket = None;
        self.bound = None;
        self.server.idle.lock().clear();
    }

    /// Returns the connection to the pool. Returns false if it was never used.
    pub(super) fn release(self) -> bool {
        self.socket.map(|socket| self.server.idle.lock().push((socket, Instant::now()))).is_some()
    }

    async fn ldap(&mut self) -> Result<&mut Ldap, Error> {
        let socket = match self.socket.take() {
            Some(socket) => socket,
            None => {
                let idle = self.server.take_idle();
                self.is_reused = idle.is_some();
                match idle {
                    Some(socket) => socket,
                    None => self.connect().await?,
                }
            }
        };
        Ok(&mut self.socket.insert(socket).ldap)
    }

    async fn connect(&self) -> Result<Socket, Error> {
        let connecting = LdapConnAsync::with_settings(self.settings.clone(), &self.server.url);
        let (stream, ldap) = limited(self.timeout, connecting).await?;
        let mut driver = JoinSet::new();
        // The operations report a broken connection.
        driver.spawn(warren_tasks::inherited(async move { drop(stream.drive().await) }));
        Ok(Socket { ldap, _driver: driver })
    }

    /// Binds, and returns whether the server accepts the credentials.
    pub(super) async fn bind(&mut self, bind: &Bind) -> Result<bool, Error> {
        if self.bound.as_ref() == Some(bind) {
            return Ok(true);
        }
        self.bound = None;
        let timeout = self.timeout;
        let result = limited(timeout, self.ldap().await?.simple_bind(&bind.name, bind.password.expose())).await?;
        match result.rc {
            SUCCESS => self.bound = Some(bind.clone()),
            // Servers differ in how they report unknown users and locked accounts.
            INVALID_CREDENTIALS
            | INVALID_DN_SYNTAX
            | NO_SUCH_OBJECT
            | INAPPROPRIATE_AUTHENTICATION
            | CONSTRAINT_VIOLATION
            | UNWILLING_TO_PERFORM => debug!(name = bind.name, code = result.rc, "LDAP bind rejected"),
            _ => return Err(failed("the bind", result)),
        }
        Ok(self.bound.is_some())
    }

    /// Returns the matching entries, or `None` if the base is missing or cannot be read.
    pub(super) async fn search(&mut self, bind: &Bind, search: Search<'_>) -> Result<Option<Vec<SearchEntry>>, Error> {
        let Search { base, scope, filter, attribute, limit } = search;
        if !self.bind(bind).await? {
            return Err(Error::Rejected(format!("{:?}", bind.name)));
        }
        let timeout = self.timeout;
        let ldap = self.ldap().await?.with_search_options(SearchOptions::new().sizelimit(limit.into()));
        let SearchResult(entries, result) = limited(timeout, ldap.search(base, scope, filter, [attribute])).await?;
        match result.rc {
            SUCCESS => {}
            // With fewer entries, the server's own limit has cut the result short.
            SIZE_LIMIT_EXCEEDED if entries.len() >= limit.into() => {}
            NO_SUCH_OBJECT | INVALID_DN_SYNTAX | INSUFFICIENT_ACCESS_RIGHTS | REFERRAL => return Ok(None),
            _ => return Err(failed("a search", result)),
        }
        Ok(Some(entries.into_iter().map(SearchEntry::construct).collect()))
    }
}

async fn limited<T>(timeout: Duration, operation: impl Future<Output = ldap3::result::Result<T>>) -> Result<T, Error> {
    Ok(tokio::time::timeout(timeout, operation).await.map_err(|_| Error::Timeout)??)
}

fn failed(operation: &'static str, result: LdapResult) -> Error {
    Error::Operation { operation, code: result.rc, text: result.text }
}
