//! Handshakes with the files in `fixtures`, which OpenSSL has written.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{CipherSuite, ClientConfig, SupportedProtocolVersion};

use crate::{
    ClientAuthorities, Password, Server, ServerSettings, authorities, certificates, explain, identity, key, public_key,
};

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(name)
}

fn settings(certificate: &str, key: &str) -> ServerSettings {
    ServerSettings { certificate: fixture(certificate), key: fixture(key), ..ServerSettings::default() }
}

fn verifying(authorities: &str, depth: Option<u8>) -> Server {
    let clients = Some(ClientAuthorities { file: fixture(authorities), required: true, depth });
    Server::new(ServerSettings { clients, ..settings("leaf.pem", "leaf.key") }).unwrap()
}

/// A client certificate with the key of all leaf certificates.
fn client(certificate: &str) -> Option<CertifiedKey> {
    Some(identity(&fixture(certificate), &fixture("leaf.key"), None).unwrap())
}

/// The negotiated cipher suite, or the errors of both sides.
async fn handshake(
    server: &Server,
    trusted: &Path,
    versions: &[&'static SupportedProtocolVersion],
    client: Option<CertifiedKey>,
) -> Result<CipherSuite, String> {
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder =
        builder.with_protocol_versions(versions).unwrap().with_root_certificates(authorities(trusted).unwrap());
    let config = match client {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
        None => builder.with_no_client_auth(),
    };
    let (near, far) = tokio::io::duplex(1 << 16);
    let connecting = TlsConnector::from(Arc::new(config)).connect(ServerName::try_from("localhost").unwrap(), near);
    match tokio::join!(connecting, server.acceptor().accept(far)) {
        (Ok(client), Ok(_)) => Ok(client.get_ref().1.negotiated_cipher_suite().unwrap().suite()),
        (client, server) => Err(client.err().into_iter().chain(server.err()).map(explain).collect()),
    }
}

#[test]
fn encrypted_keys_need_their_password() {
    let expected = public_key(&fixture("leaf.pem")).unwrap();
    for name in ["pkcs8-aes.key", "pkcs8-des.key", "traditional-aes.key", "traditional-des.key"] {
        let load = |password| identity(&fixture("leaf.pem"), &fixture(name), password);
        assert_eq!(*load(Some("sesame")).unwrap().key.public_key().unwrap(), *expected, "{name}");
        for (password, cause) in [(None, "no password is set"), (Some("other"), "the password is wrong")] {
            let error = load(password).unwrap_err().to_string();
            assert!(error.contains(name) && error.contains(cause), "{error}");
        }
    }
    key(&fixture("leaf.key"), Some("unused")).unwrap();
}

#[test]
fn unusable_files_are_reported_with_their_cause() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, parts: &[&[u8]]| {
        std::fs::write(directory.path().join(name), parts.concat()).unwrap();
        directory.path().join(name).to_str().unwrap().to_owned()
    };
    let [root, leaf, leaf_key] = ["root.pem", "leaf.pem", "leaf.key"].map(|name| std::fs::read(fixture(name)).unwrap());
    let binary = write("binary", &[&certificates(&fixture("leaf.pem")).unwrap()[0]]);
    let reversed = write("reversed", &[&root, &leaf]);
    for (certificate, key, cause) in [
        ("p521.pem", "p521.key", "p521.key has a P-521 key, which is not supported: use RSA"),
        ("leaf.pem", "pkcs8-pbes1.key", "unsupported algorithm: convert it"),
        ("leaf.pem", "leaf.pem", "leaf.pem has no private key"),
        ("root.pem", "leaf.key", "leaf.key does not match the certificate in"),
        ("missing.pem", "leaf.key", "missing.pem: No such file"),
        (&binary, "leaf.key", "binary has no certificate in PEM format: convert"),
        (&reversed, "leaf.key", "reversed is in the wrong order"),
    ] {
        let error = identity(&fixture(certificate), &fixture(key), Some("sesame")).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    let combined = PathBuf::from(write("combined", &[b"\xef\xbb\xbf", &leaf, &leaf_key]));
    identity(&combined, &combined, None).unwrap();
}

#[tokio::test]
async fn a_v1_certificate_is_served() {
    let server = Server::new(settings("v1.pem", "leaf.key")).unwrap();
    // A rustls client cannot verify it, and the error names the fix.
    let error = handshake(&server, &fixture("root.pem"), &[&TLS13], None).await.unwrap_err();
    assert!(error.contains("X.509 v1 certificate. Reissue it"), "{error}");
}

#[tokio::test]
async fn a_v1_client_certificate_needs_the_signature_of_a_ca_and_its_own_key() {
    let server = verifying("root.pem", None);
    let root = fixture("root.pem");
    let other_key =
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_der().try_into().unwrap();
    let other_key = ring::sign::any_supported_type(&other_key).unwrap();
    let stolen = CertifiedKey::new(certificates(&fixture("v1.pem")).unwrap(), other_key);
    for version in [&TLS12, &TLS13] {
        handshake(&server, &root, &[version], client("v1.pem")).await.unwrap();
        for (identity, cause) in [
            (client("v1-expired.pem"), "Expired"),
            (client("v1-forged.pem"), "X.509 v1"),
            (Some(stolen.clone()), "BadSignature"),
            (None, "no certificates"),
        ] {
            let error = handshake(&server, &root, &[version], identity).await.unwrap_err();
            assert!(error.contains(cause), "{cause}: {error}");
        }
    }
}

#[tokio::test]
async fn client_chains_are_limited_in_depth_and_algorithms() {
    let root = fixture("root.pem");
    for (certificate, depth, is_accepted) in [
        ("deep.pem", None, true),
        ("deep.pem", Some(1), true),
        ("deep.pem", Some(0), false),
        ("leaf.pem", Some(0), true),
    ] {
        let result = handshake(&verifying("root.pem", depth), &root, &[&TLS13], client(certificate)).await;
        assert_eq!(result.is_ok(), is_accepted, "{certificate} {depth:?}: {result:?}");
    }
    let error = handshake(&verifying("p521.pem", None), &root, &[&TLS13], client("by-p521.pem")).await.unwrap_err();
    assert!(error.contains("such as P-521"), "{error}");
}

#[tokio::test]
async fn versions_and_cipher_suites_are_restricted() {
    let negotiate = async |change: fn(&mut ServerSettings), versions: &[_]| {
        let mut settings = settings("leaf.pem", "leaf.key");
        change(&mut settings);
        let server = Server::new(settings).map_err(|error| error.to_string())?;
        handshake(&server, &fixture("root.pem"), versions, None).await
    };
    assert!(negotiate(|server| server.without_tls12 = true, &[&TLS12]).await.is_err());
    assert!(negotiate(|server| server.without_tls13 = true, &[&TLS13]).await.is_err());
    let only_old =
        |server: &mut ServerSettings| server.ciphers = vec!["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256".into()];
    assert_eq!(negotiate(only_old, &[&TLS13, &TLS12]).await, Ok(CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256));

    fn chacha_first(server: &mut ServerSettings) {
        server.ciphers = vec!["TLS_CHACHA20_POLY1305_SHA256".into(), "TLS_AES_256_GCM_SHA384".into()];
    }
    let honored = |server: &mut ServerSettings| {
        chacha_first(server);
        server.honor_cipher_order = true;
    };
    assert_eq!(negotiate(chacha_first, &[&TLS13]).await, Ok(CipherSuite::TLS13_AES_256_GCM_SHA384));
    assert_eq!(negotiate(honored, &[&TLS13]).await, Ok(CipherSuite::TLS13_CHACHA20_POLY1305_SHA256));

    let for_rsa = |server: &mut ServerSettings| server.ciphers = vec!["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256".into()];
    assert!(negotiate(for_rsa, &[&TLS12]).await.unwrap_err().starts_with("no enabled cipher suite fits"));
}

#[tokio::test]
async fn a_lone_certificate_gets_its_intermediate_from_the_ca_file() {
    let lone = tempfile::NamedTempFile::new().unwrap();
    let chain = std::fs::read_to_string(fixture("deep.pem")).unwrap();
    std::fs::write(lone.path(), chain.split_inclusive("-----END CERTIFICATE-----\n").next().unwrap()).unwrap();
    for (issuers, is_trusted) in [("root.pem", false), ("deep.pem", true)] {
        let files = settings(lone.path().to_str().unwrap(), "leaf.key");
        let server = Server::new(ServerSettings { issuers: Some(fixture(issuers)), ..files }).unwrap();
        assert_eq!(handshake(&server, &fixture("root.pem"), &[&TLS13], None).await.is_ok(), is_trusted);
    }
}

#[test]
fn expiry_covers_intermediates_and_client_authorities() {
    let clients = Some(ClientAuthorities { file: fixture("root.pem"), required: false, depth: None });
    let expiry = Server::new(ServerSettings { clients, ..settings("deep.pem", "leaf.key") }).unwrap().expiry();
    let [leaf, intermediate] = expiry.chain.times[..] else { unreachable!("{expiry:?}") };
    let root = expiry.authorities.as_ref().unwrap().times[0];
    assert!(intermediate < leaf && leaf < root);
    let earliest: Vec<_> = expiry.earliest().collect();
    assert_eq!(earliest, [(&*fixture("deep.pem"), intermediate), (&*fixture("root.pem"), root)]);
}

#[test]
fn an_expired_authority_counts_only_if_the_listener_depends_on_it() {
    let directory = tempfile::tempdir().unwrap();
    let has_expired = |names: &[&str]| {
        let file = directory.path().join("bundle.pem");
        let bundle: Vec<u8> = names.iter().flat_map(|name| std::fs::read(fixture(name)).unwrap()).collect();
        std::fs::write(&file, bundle).unwrap();
        let clients = Some(ClientAuthorities { file, required: false, depth: None });
        let expiry = Server::new(ServerSettings { clients, ..settings("leaf.pem", "leaf.key") }).unwrap().expiry();
        expiry.earliest().any(|(_, time)| time < std::time::SystemTime::now())
    };
    assert!(!has_expired(&["v1-expired.pem", "root.pem"]));
    assert!(has_expired(&["v1-expired.pem"]));
}

#[tokio::test(start_paused = true)]
async fn changed_files_are_reloaded_unless_they_are_invalid() {
    let directory = tempfile::tempdir().unwrap();
    let [certificate, key, password] = ["pem", "key", "password"].map(|name| directory.path().join(name));
    // Like `cp -p` or an image layer, this keeps the modification time.
    let write = |file: &Path, contents: &[u8]| {
        std::fs::write(file, contents).unwrap();
        std::fs::File::options().write(true).open(file).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    };
    let first = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    write(&certificate, first.cert.pem().as_bytes());
    write(&key, first.signing_key.serialize_pem().as_bytes());
    write(&password, b"other\n");
    let files = ServerSettings {
        certificate: certificate.clone(),
        key: key.clone(),
        password: Some(Password::File(password.clone())),
        ..ServerSettings::default()
    };
    let server = Server::new(files).unwrap();
    let before = server.expiry();
    let is_renewed = async || {
        tokio::time::timeout(Duration::from_secs(10), server.reload_after_change()).await.unwrap();
        let is_renewed = handshake(&server, &fixture("root.pem"), &[&TLS13], None).await.is_ok();
        assert_eq!(server.expiry() != before, is_renewed);
        is_renewed
    };
    write(&certificate, &std::fs::read(fixture("leaf.pem")).unwrap());
    write(&key, &std::fs::read(fixture("pkcs8-aes.key")).unwrap());
    assert!(!is_renewed().await, "the password is still wrong");
    write(&password, b"sesame\r\n");
    assert!(is_renewed().await);
    write(&certificate, b"broken");
    assert!(is_renewed().await);
}
