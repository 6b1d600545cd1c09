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
use crate::{Bucket, BucketSettings, ProbeError};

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
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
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
    for (status, code) in [
        (403, "SignatureDoesNotMatch"),
        (400, "KMS.DisabledException"),
        (404, "NoSuchBucket"),
        (404, "NoSuchAccessPoint"),
        (404, "NoSuchKey"),
    ] {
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
    let file = NamedTempFile::new().unwrap();
    let (settings, requests) = serve(200, "", None).await;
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

#[tokio::test]
async fn uploads_have_the_checksum_that_object_lock_requires() {
    for (contents, checksum) in [
        ("abc".to_owned(), "ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0="),
        ("a".repeat(1_000_000), "zcduXJkU+5KBocfihNc+Z/GAmkiklyAOBG05zMcRLNA="),
    ] {
        let (settings, requests) = serve(200, "", None).await;
        open(&settings).unwrap().write("a", vec![contents.into()]).await.unwrap();
        assert!(requests.lock().contains(&format!("x-amz-checksum-sha256: {checksum}")));
    }
}

#[tokio::test]
async fn a_probe_names_the_failed_operation_and_leaves_nothing_behind() {
    let refusing = open(&serve(403, "", None).await.0).unwrap();
    assert!(matches!(refusing.probe(1).await, Err(ProbeError::Write(_))));
    let (settings, requests) = serve(200, "other contents", None).await;
    assert!(matches!(open(&settings).unwrap().probe(1).await, Err(ProbeError::Read(_))));
    assert!(requests.lock().contains("POST /name?delete"));

    let directory = tempfile::tempdir().unwrap();
    let url = format!("file://{}", directory.path().display());
    open(&BucketSettings { url, ..BucketSettings::default() }).unwrap().probe(1).await.unwrap();
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}

const CONTAINER_URI: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
const CONTAINER_TOKEN: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN";
const CONTAINER_TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
const CONTAINER_KEYS: &str = r#"{"AccessKeyId": "task", "SecretAccessKey": "hidden", "Token": "session"}"#;

/// The bucket's server also stands in for the instance metadata service, so a fallback stays on loopback.
async fn open_on_platform(variables: &[(&str, &str)]) -> std::io::Result<(Bucket, Requests)> {
    let (mut settings, requests) = serve(200, "", None).await;
    settings.instance_credentials = true;
    let variable = |name: &str| match name {
        "AWS_EC2_METADATA_SERVICE_ENDPOINT" => settings.endpoint.clone(),
        _ => variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned()),
    };
    Ok((Bucket::open_in(&settings, &Budget::default(), &variable)?, requests))
}

#[tokio::test]
async fn container_credentials_work_with_each_kind_of_token() {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, "proof\n").unwrap();
    for token in [Some((CONTAINER_TOKEN, "proof")), Some((CONTAINER_TOKEN_FILE, file.path().to_str().unwrap())), None] {
        let (agent, fetches) = serve(200, CONTAINER_KEYS, None).await;
        let mut variables = vec![(CONTAINER_URI, agent.endpoint.as_deref().unwrap())];
        variables.extend(token);
        let (bucket, requests) = open_on_platform(&variables).await.unwrap();
        bucket.get("a").await.unwrap();
        assert!(requests.lock().contains("Credential=task/"));
        assert_eq!(fetches.lock().contains("authorization: proof\r"), token.is_some());
    }
}

#[tokio::test]
async fn container_credentials_are_renewed_early_and_used_until_they_expire() {
    let file = NamedTempFile::new().unwrap();
    let (agent, fetches) = serve(200, CONTAINER_KEYS, None).await;
    let variables =
        [(CONTAINER_URI, agent.endpoint.as_deref().unwrap()), (CONTAINER_TOKEN_FILE, file.path().to_str().unwrap())];
    let (bucket, _) = open_on_platform(&variables).await.unwrap();
    let get_after = async |seconds| {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(seconds)).await;
        tokio::time::resume();
        bucket.get("a").await.map(|_| fetches.lock().matches("GET /").count())
    };
    assert_eq!([get_after(0).await, get_after(100).await, get_after(300).await], [Ok(1), Ok(1), Ok(2)]);
    drop(file);
    assert_eq!(get_after(400).await, Ok(2));
    assert!(get_after(400).await.is_err());
}

#[tokio::test]
async fn an_unusable_identity_never_falls_back_to_the_instances_role() {
    for name in [CONTAINER_URI, CONTAINER_TOKEN, CONTAINER_TOKEN_FILE, "AWS_WEB_IDENTITY_TOKEN_FILE"] {
        assert!(open_on_platform(&[(name, "value")]).await.is_err(), "{name}");
    }
    for (status, body) in [(401, CONTAINER_KEYS), (200, "\"hidden\""), (200, &CONTAINER_KEYS.replace("task", "\\n"))] {
        let agent = serve(status, body, None).await.0.endpoint.unwrap();
        let (bucket, requests) =
            open_on_platform(&[(CONTAINER_URI, &agent), (CONTAINER_TOKEN, "hidden")]).await.unwrap();
        let error = bucket.get("a").await.unwrap_err().to_string();
        assert!(error.contains("the container's credentials") && !error.contains("hidden"), "{error}");
        assert_eq!(*requests.lock(), "");
    }
}
