//! The S3 client against a scripted server on the loopback interface.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tempfile::NamedTempFile;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use warren_memory::Budget;

use crate::BucketError::{Damaged, Missing, Unavailable};
use crate::{Bucket, BucketSettings};

type Requests = Arc<Mutex<String>>;

/// Answers all requests alike, and records their heads.
async fn serve(status: u16, body: &str, tls: Option<TlsAcceptor>) -> (BucketSettings, Requests) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let settings =
        at(&format!("{}://{}", if tls.is_some() { "https" } else { "http" }, listener.local_addr().unwrap()));
    let response = format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\netag: \"1\"\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let requests = Requests::default();
    let recorded = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = match &tls {
                Some(tls) => async { answer(tls.accept(stream).await?, &response, &recorded).await }.await,
                None => answer(stream, &response, &recorded).await,
            };
        }
    });
    (settings, requests)
}

async fn answer(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    response: &str,
    requests: &Requests,
) -> std::io::Result<u64> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut head).await? > 2 {}
    requests.lock().push_str(&head);
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
}

fn at(endpoint: &str) -> BucketSettings {
    BucketSettings { url: "s3://name/prefix/".into(), endpoint: Some(endpoint.into()), ..BucketSettings::default() }
}

fn open(settings: &BucketSettings) -> std::io::Result<Bucket> {
    Bucket::open_in(settings, &Budget::default(), &|name| name.contains("ACCESS_KEY").then(|| "hidden".to_owned()))
}

#[test]
fn unusable_settings_are_rejected() {
    let valid = at("http://127.0.0.1:1");
    open(&valid).unwrap();
    assert!(
        Bucket::open_in(&valid, &Budget::default(), &|_| None).unwrap_err().to_string().starts_with("no credentials")
    );
    let error =
        Bucket::open_in(&valid, &Budget::default(), &|name| name.contains("KEY").then(|| "hid\nden".to_owned()))
            .unwrap_err();
    assert_eq!(error.to_string(), "AWS_ACCESS_KEY_ID contains invalid characters");
    for invalid in [
        at("http://127.0.0.1:99999"),
        at("http://127.0.0.999"),
        at("http://127.0.0.1/a b"),
        BucketSettings { url: "s3://a b".into(), ..valid.clone() },
        BucketSettings { url: "s3://a/../b".into(), ..valid.clone() },
        BucketSettings { region: Some("a\n".into()), ..valid.clone() },
        BucketSettings { credentials_file: Some("absent".into()), ..valid },
        BucketSettings { ca_file: Some("absent".into()), ..at("https://127.0.0.1:1") },
    ] {
        assert!(open(&invalid).is_err(), "{invalid:?}");
    }
}

#[tokio::test]
async fn errors_are_classified_and_contain_no_credentials() {
    for (status, code) in [(403, "SignatureDoesNotMatch"), (404, "NoSuchBucket"), (404, "NoSuchKey")] {
        let document = format!("<Error><Code>{code}</Code><AWSAccessKeyId>hidden</AWSAccessKeyId></Error>");
        let (settings, _) = serve(status, &document, None).await;
        match open(&settings).unwrap().get("a").await.unwrap_err() {
            Unavailable(text) => {
                assert!(code != "NoSuchKey" && text.contains(code) && !text.contains("hidden"), "{text}")
            }
            other => assert_eq!((code, other), ("NoSuchKey", Missing("prefix/a".into()))),
        }
    }
}

#[tokio::test]
async fn a_proxys_page_proves_neither_absence_nor_deletion() {
    let page = "<html><body>Maintenance</body></html>";
    let bucket = open(&serve(404, page, None).await.0).unwrap();
    assert!(matches!(bucket.get("a").await, Err(Unavailable(_))));
    assert!(matches!(bucket.delete(vec!["a".into()]).await, Err(Unavailable(_))));
    let bucket = open(&serve(200, page, None).await.0).unwrap();
    assert!(matches!(bucket.list("a").await, Err(Unavailable(_))));
    assert!(matches!(bucket.delete(vec!["a".into()]).await, Err(Unavailable(_))));
    let bucket = open(&serve(200, "<ListBucketResult></ListBucketResult>", None).await.0).unwrap();
    assert_eq!(bucket.list("a").await.unwrap(), []);
}

#[tokio::test]
async fn a_refused_deletion_has_a_short_error() {
    let error = |key| format!("<Error><Key>{key}</Key><Code>AccessDenied</Code><Message>No</Message></Error>");
    let result = |key| format!("<DeleteResult>{}</DeleteResult>", error(key));
    for (status, body, expected) in
        [(403, error(""), "AccessDenied"), (200, result("prefix/7"), "AccessDenied"), (200, result("other"), "invalid")]
    {
        let bucket = open(&serve(status, &body, None).await.0).unwrap();
        let text = bucket.delete((0..100).map(|key| key.to_string()).collect()).await.unwrap_err().to_string();
        assert!(text.contains(expected) && text.len() < 300, "{text}");
    }
}

#[tokio::test]
async fn a_write_that_reads_back_differently_fails() {
    let bucket = open(&serve(200, "stored", None).await.0).unwrap();
    bucket.put_parts("a", vec!["sto".into(), "red".into()]).await.unwrap();
    for written in ["stores", "store", "stored!"] {
        assert!(matches!(bucket.put("a", written.into()).await, Err(Damaged(_))), "{written}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_server_causes_a_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let bucket = open(&at(&format!("http://{}", listener.local_addr().unwrap()))).unwrap();
    assert!(matches!(bucket.get("a").await, Err(Unavailable(_))));
    assert!(matches!(bucket.list("a").await, Err(Unavailable(_))));
}

#[tokio::test]
async fn rotated_credentials_are_used() {
    let (file, (settings, requests)) = (NamedTempFile::new().unwrap(), serve(200, "", None).await);
    let write = |id: &str| {
        let text = format!("[default]\naws_access_key_id = {id}\naws_secret_access_key=s\n[b]\naws_access_key_id=b");
        std::fs::write(&file, text).unwrap();
    };
    write("old");
    let bucket = open(&BucketSettings { credentials_file: Some(file.path().into()), ..settings }).unwrap();
    bucket.get("a").await.unwrap();
    write("new");
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(3)).await;
    tokio::time::resume();
    bucket.get("a").await.unwrap();
    for expected in ["GET /name/prefix/a ", "Credential=old/", "Credential=new/"] {
        assert!(requests.lock().contains(expected), "{expected}");
    }
}

#[tokio::test]
async fn the_servers_certificate_is_verified() {
    let [own, other] = [(); 2].map(|()| rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap());
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![own.cert.der().clone()], PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into()));
    let (settings, _) = serve(200, "stored", Some(Arc::new(config.unwrap()).into())).await;
    let get = async |trusted: String| {
        let file = NamedTempFile::new().unwrap();
        std::fs::write(&file, trusted).unwrap();
        open(&BucketSettings { ca_file: Some(file.path().into()), ..settings.clone() }).unwrap().get("a").await
    };
    assert_eq!(get(own.cert.pem()).await.unwrap(), "stored");
    assert!(get(other.cert.pem()).await.unwrap_err().to_string().contains("certificate"));
}
