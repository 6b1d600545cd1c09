//! Authenticates the nodes of a cluster to each other with a shared secret.
//!
//! - `secret.rs`: the file, and the keys that are derived from it; `strength.rs`: recognizes weak secrets
//! - `authority.rs`: the cluster's own certificate authority, whose key is one of them
//! - `stream.rs`, `listener.rs`, `dialer.rs`: connections between nodes, by mutual TLS
//! - `coalescing.rs`: joins the small writes of a gRPC call
//! - `revocation.rs`: closes connections when their secret is removed
//! - `datagrams.rs`: sealed datagrams, for gossip
//! - `failures.rs`: logs failed authentications
//!
//! There are no certificate files. Every node derives the same authority from the secret and signs its own
//! certificate at startup, so exactly the holders of the secret can join the cluster.
//!
//! Without a secret, nodes accept any peer. A running cluster adopts a secret node by node; during that
//! time, nodes with the secret also admit nodes without it.

mod authority;
mod coalescing;
mod datagrams;
mod dialer;
mod failures;
mod listener;
mod revocation;
mod secret;
mod stream;
mod strength;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::{ClientConfig, ServerConfig};
use warren_tls::Changes;

pub use coalescing::Coalescing;
pub use datagrams::{Datagrams, Opened};
pub use dialer::{BlockingStream, TcpTimeouts, coalescing_dialer, dial, dialer, seal_blocking};
pub use failures::{AuthFailure, FailureLog};
pub use listener::{coalescing_connections, connections};
pub use secret::{draw, write_secret};
pub use stream::{Peer, Sealed, Stream};

use secret::Secret;

/// Decides which peers a node accepts. Clones share the same keys.
#[derive(Clone, Debug, Default)]
pub struct Trust {
    file: Option<Arc<SecretFile>>,
    /// Whether nodes without the secret are admitted, too.
    admits_all: bool,
    keys: Arc<ArcSwapOption<Keys>>,
    failures: Arc<FailureLog>,
    admitted: Arc<revocation::Admitted>,
}

#[derive(Debug)]
struct SecretFile {
    path: PathBuf,
    changes: Changes,
}

/// The keys derived from the secrets.
pub(crate) struct Keys {
    /// The first one is this node's own. Those of other nodes may be any of them.
    pub(crate) secrets: Vec<Secret>,
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
    /// Accepts the certificates of all secrets.
    pub(crate) verifier: Arc<dyn ClientCertVerifier>,
}

impl std::fmt::Debug for Keys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Keys").field("secrets", &self.secrets.len()).finish_non_exhaustive()
    }
}

impl Keys {
    fn read(file: &Path) -> io::Result<Self> {
        Self::new(secret::read(file)?)
    }

    fn new(secrets: Vec<Secret>) -> io::Result<Self> {
        if secrets.iter().any(|secret| secret.is_guessable) {
            tracing::warn!(
                "the cluster secret is easy to guess, and anyone who can reach the ports between nodes can test \
                 guesses offline; replace it with the output of `warren secret`"
            );
        }
        authority::keys(secrets).map_err(io::Error::other)
    }
}

impl Trust {
    /// Accepts any peer that can reach the node's ports.
    #[must_use]
    pub fn everybody() -> Self {
        Self::default()
    }

    /// Trusts the nodes that know a secret in this file, and all others too if `admits_all`.
    ///
    /// # Errors
    /// If the file cannot be read, or has no secret, or one that is too short.
    pub fn read(file: &Path, admits_all: bool) -> io::Result<Self> {
        let changes = Changes::of([file.to_owned()]);
        let keys = Keys::read(file)?;
        Ok(Self {
            file: Some(Arc::new(SecretFile { path: file.to_owned(), changes })),
            admits_all,
            keys: Arc::new(ArcSwapOption::from_pointee(keys)),
            ..Self::default()
        })
    }

    /// Like [`Self::read`], with a fixed secret whose strength the caller has checked.
    ///
    /// # Errors
    /// If no keys can be derived from it.
    pub fn of_secret(secret: &str, admits_all: bool) -> io::Result<Self> {
        let keys = Arc::new(ArcSwapOption::from_pointee(Keys::new(vec![Secret::new(secret)])?));
        Ok(Self { admits_all, keys, ..Self::default() })
    }

    /// Whether a peer without the secret could join the cluster.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.admits_all || self.keys.load().is_none()
    }

    /// Whether an accepted secret looks typed rather than generated.
    #[must_use]
    pub fn is_guessable(&self) -> bool {
        self.keys().is_some_and(|keys| keys.secrets.iter().any(|secret| secret.is_guessable))
    }

    /// Reloads the file whenever it changes, so that secrets can be rotated without a restart. An invalid
    /// file is logged, and the previous secrets stay in use. Connections that used a removed secret are closed.
    pub async fn follow(self) {
        let Some(file) = &self.file else { return std::future::pending().await };
        loop {
            file.changes.next().await;
            // Stretching a secret takes a fraction of a second.
            let path = file.path.clone();
            match warren_tasks::spawn_blocking(move || Keys::read(&path))
                .await
                .unwrap_or_else(|error| Err(error.into()))
            {
                Ok(keys) => {
                    self.keys.store(Some(Arc::new(keys)));
                    tracing::info!("reloaded the cluster secret");
                    self.revoke_outdated();
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot load the changed cluster secret; keeping the previous one")
                }
            }
        }
    }

    pub(crate) fn keys(&self) -> Option<Arc<Keys>> {
        self.keys.load_full()
    }
}
