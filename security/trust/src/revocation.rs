//! Closes the connections whose peer was authenticated with a secret that has since been removed.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

use crate::{Keys, Trust};

/// The peer's certificate of each open connection, and the signal that closes it.
#[derive(Debug, Default)]
pub(crate) struct Admitted(Mutex<Vec<(CertificateDer<'static>, oneshot::Sender<()>)>>);

/// A connection's end of that signal.
#[derive(Debug)]
pub(crate) struct Revocation {
    signal: Option<oneshot::Receiver<()>>,
    is_revoked: bool,
}

impl Revocation {
    /// Fails once the connection is revoked, and otherwise wakes the task at that time.
    pub(crate) fn watch(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if let Some(Poll::Ready(sent)) = self.signal.as_mut().map(|signal| Pin::new(signal).poll(context)) {
            *self = Self { signal: None, is_revoked: sent.is_ok() };
        }
        self.check()
    }

    /// Fails if [`Self::watch`] has seen the signal. A writer must not take the place of the reader that waits for it.
    pub(crate) fn check(&self) -> io::Result<()> {
        match self.is_revoked {
            true => Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the peer's cluster secret was removed")),
            false => Ok(()),
        }
    }
}

impl Trust {
    /// Registers a connection whose handshake has verified `certificate` with the keys `used`.
    pub(crate) fn admit(&self, certificate: Option<&CertificateDer<'static>>, used: &Arc<Keys>) -> Revocation {
        let (sender, signal) = oneshot::channel();
        {
            let mut admitted = self.admitted.0.lock();
            admitted.retain(|(_, sender)| !sender.is_closed());
            // Handshakes require a certificate. An empty one would be revoked by every change.
            admitted.push((certificate.cloned().unwrap_or_else(|| Vec::new().into()), sender));
        }
        // The secrets may have changed during the handshake.
        if self.keys().is_some_and(|keys| !Arc::ptr_eq(&keys, used)) {
            self.revoke_outdated();
        }
        Revocation { signal: Some(signal), is_revoked: false }
    }

    /// Closes the connections that the current secrets would not admit.
    pub(crate) fn revoke_outdated(&self) {
        let mut admitted = self.admitted.0.lock();
        // Read under the lock, so that the keys are at least as new as those of every registered connection.
        let Some(keys) = self.keys() else { return };
        let outdated = admitted.extract_if(.., |(certificate, _)| {
            keys.verifier.verify_client_cert(certificate, &[], UnixTime::now()).is_err()
        });
        let connections = outdated.filter_map(|(_, sender)| sender.send(()).ok()).count();
        if connections > 0 {
            tracing::info!(connections, "closing the connections that used a removed cluster secret");
        }
    }
}
