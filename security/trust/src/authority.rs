//! The cluster's certificate authority. Its key is derived from the secret, so every node can create it.
//! Its certificates never expire: rotating the secret replaces the authority.

use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, date_time_ymd,
};
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::Keys;
use crate::secret::Secret;

/// The name in all nodes' certificates. Nodes are authenticated by the issuer, not by name.
const NODE: &str = "node.warren.internal";

/// The prefix of the 32-byte Ed25519 key in its PKCS#8 form (RFC 8410).
const ED25519: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];

/// Why certificates could not be created.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AuthorityError {
    #[error("cannot create the node's certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error("the node's certificate cannot be used: {0}")]
    Tls(#[from] tokio_rustls::rustls::Error),
    #[error("cannot use the cluster's CA: {0}")]
    Verifier(#[from] tokio_rustls::rustls::server::VerifierBuilderError),
}

/// The name that a node expects when it dials another one.
pub(crate) fn name() -> ServerName<'static> {
    ServerName::try_from(NODE).unwrap_or_else(|_| ServerName::IpAddress(std::net::Ipv4Addr::LOCALHOST.into()))
}

/// The TLS server and client configurations of a node. It presents a certificate from the first secret's
/// authority, and accepts certificates from that of any secret.
pub(crate) fn keys(secrets: Vec<Secret>) -> Result<Keys, AuthorityError> {
    let authorities = secrets.iter().map(authority).collect::<Result<Vec<_>, _>>()?;
    let mut trusted = RootCertStore::empty();
    for authority in &authorities {
        trusted.add(authority.der().clone())?;
    }
    let trusted = Arc::new(trusted);
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut node = CertificateParams::new([NODE.to_owned()])?;
    for_ever(&mut node);
    node.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    // There is at least one secret.
    let own = authorities.first().ok_or(rcgen::Error::CouldNotParseKeyPair)?;
    let chain = vec![node.signed_by(&key, own)?.der().clone()];
    let key = || PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));

    let mut provider = ring::default_provider();
    // The fastest comes first. It is as strong as the keys of the handshake.
    provider.cipher_suites.sort_by_key(|suite| *suite != ring::cipher_suite::TLS13_AES_128_GCM_SHA256);
    let provider = Arc::new(provider);
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&trusted), Arc::clone(&provider)).build()?;
    let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::clone(&verifier))
        .with_single_cert(chain.clone(), key())?;
    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(trusted)
        .with_client_auth_cert(chain, key())?;
    Ok(Keys { secrets, server: Arc::new(server), client: Arc::new(client), verifier })
}

fn authority(secret: &Secret) -> Result<CertifiedIssuer<'static, KeyPair>, rcgen::Error> {
    let mut key = ED25519.to_vec();
    key.extend(secret.key("authority", &[]));
    let key = KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(key), &PKCS_ED25519)?;
    let mut authority = CertificateParams::default();
    for_ever(&mut authority);
    authority.distinguished_name.push(DnType::CommonName, "Warren cluster");
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    CertifiedIssuer::self_signed(authority, key)
}

/// Nodes must be able to connect even if their clocks are wrong.
fn for_ever(certificate: &mut CertificateParams) {
    certificate.not_before = date_time_ymd(1970, 1, 1);
    certificate.not_after = date_time_ymd(9999, 12, 31);
}
