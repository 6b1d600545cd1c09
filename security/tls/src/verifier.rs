//! Certificate verifiers that differ from rustls's own.

use std::io;
use std::sync::Arc;

use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};

use crate::certificate::{Fields, verify_tls12_signature, verify_tls13_signature};
use crate::{ClientAuthorities, invalid};

/// The methods for handshake signatures, which rustls declares separately for clients and servers.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, certificate, signature, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

/// Verifies client certificates: rustls's checks, a limit on the chain's length, and X.509 v1 certificates.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    chains: Arc<dyn ClientCertVerifier>,
    authorities: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
    required: bool,
    depth: usize,
}

impl ClientVerifier {
    pub(crate) fn new(store: RootCertStore, of: &ClientAuthorities, provider: Arc<CryptoProvider>) -> io::Result<Self> {
        let authorities = Arc::new(store);
        let algorithms = provider.signature_verification_algorithms;
        let chains = WebPkiClientVerifier::builder_with_provider(Arc::clone(&authorities), provider).build();
        let depth = of.depth.map_or(usize::MAX, usize::from);
        Ok(Self { chains: chains.map_err(invalid)?, authorities, algorithms, required: of.required, depth })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chains.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if let Some(v1) = Fields::of(certificate).filter(|fields| fields.is_v1)
            && v1.is_signed_by(&self.authorities.roots, &self.algorithms)
        {
            v1.check_validity(now)?;
            return Ok(ClientCertVerified::assertion());
        }
        // A path cannot be longer than the list that it is built from. Self-issued certificates do not count
        // towards the depth (RFC 5280).
        let is_self_issued = |der: &&CertificateDer<'_>| Fields::of(der).is_some_and(|own| own.is_self_issued());
        let (free, counted): (Vec<_>, Vec<_>) = intermediates.iter().partition(is_self_issued);
        let allowed: Vec<_> = counted.into_iter().take(self.depth).chain(free).cloned().collect();
        self.chains.verify_client_cert(certificate, &allowed, now).map_err(|error| {
            match allowed.len() < intermediates.len() {
                true => Error::General(format!("no valid certificate chain within depth {}: {error}", self.depth)),
                false => error,
            }
        })
    }

    signature_methods!();
}

/// Accepts a server's certificate with any name, for `server_name_indication=disable` and `verify_none`.
#[derive(Debug)]
pub struct AnyName {
    /// Verifies the certificate's chain. `None` for `verify_none`, which accepts any certificate.
    chain: Option<Arc<WebPkiServerVerifier>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl AnyName {
    /// Verifies the chain against `roots`, or accepts every certificate without them.
    ///
    /// # Errors
    /// `roots` is empty.
    pub fn new(roots: Option<RootCertStore>, provider: Arc<CryptoProvider>) -> io::Result<Self> {
        let algorithms = provider.signature_verification_algorithms;
        let chain = roots.map(|roots| WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build());
        Ok(Self { chain: chain.transpose().map_err(invalid)?, algorithms })
    }
}

impl ServerCertVerifier for AnyName {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(chain) = &self.chain else { return Ok(ServerCertVerified::assertion()) };
        // The name is verified last, so all other checks have passed.
        match chain.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            verified => verified,
        }
    }

    signature_methods!();
}
