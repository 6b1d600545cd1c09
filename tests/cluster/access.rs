//! Authentication with HTTPS, password files and access tokens, and the audit log.

use std::fs;
use std::path::{Path, PathBuf};

use warren_tests::processes::{Cluster, Node, eventually, warren};

use crate::restarting::{fill, queue_name};

/// An HMAC key, and a token for the user `shop` that is signed with it. The token expires in 2100, and grants
/// `tag:monitoring` and all permissions on the queues `bench…`.
const KEYS: &str = r#"{"keys": [{"kty": "oct", "k": "a25vd24gdG8gdGhlIGlzc3VlciBhbmQgdGhlIG5vZGU"}]}"#;
const TOKEN: &str = "eyJhbGciOiAiSFMyNTYifQ.eyJhdWQiOiAicmFiYml0bXEiLCAic3ViIjogInNob3AiLCAiZXhwIjogNDEwMjQ0NDgwMCwgIn\
    Njb3BlIjogInJhYmJpdG1xLnRhZzptb25pdG9yaW5nIHJhYmJpdG1xLnJlYWQ6Ki8qIHJhYmJpdG1xLndyaXRlOiovKiByYWJiaXRtcS5jb25maWd1cmU6K\
    i9iZW5jaCoifQ.OYJXv035Xa__YS64NliiGxjl5qSf0ZKbUogCDZrqVBc";

/// Writes a file, and returns its path.
fn file(directory: &Path, name: &str, text: &str) -> String {
    let path: PathBuf = directory.join(name);
    fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

#[test]
fn commands_query_the_whole_cluster_over_https() {
    let directory = tempfile::tempdir().unwrap();
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let certificate = file(directory.path(), "certificate.pem", &identity.cert.pem());
    let key = file(directory.path(), "key.pem", &identity.signing_key.serialize_pem());
    let settings = [format!("http.certificate={certificate}"), format!("http.key={key}")];
    let cluster = Cluster::start_with(3, &["--set", &settings[0], "--set", &settings[1]]);
    fill(&cluster, Node(1), "100");
    let name = queue_name(&cluster, Node(1));
    cluster.await_in_sync(Node(1), &name, 3);
    for node in [1, 2, 3].map(Node) {
        let url = cluster.http(node).replace("http://", "https://");
        // Only the leader knows how many messages there are: the others ask it.
        eventually("100 ready messages", || {
            let output = warren(&["queues", "--json", "--node", &url, "--authorities", &certificate]);
            assert!(output.status.success(), "{output:?}");
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            if text.contains("\"ready\": 100") { Ok(()) } else { Err(text) }
        });
        let untrusted = warren(&["status", "--node", &url]);
        assert_eq!(untrusted.status.code(), Some(3), "the certificate is not trusted: {untrusted:?}");
    }
}

#[test]
fn passwords_are_read_from_files_and_omitted_from_the_audit_log() {
    let directory = tempfile::tempdir().unwrap();
    let first = file(directory.path(), "first", "first-secret\n");
    let second = file(directory.path(), "second", "second-secret\n");
    let cluster = Cluster::start_with(1, &["--set", &format!("users.default-password-file={first}")]);
    let as_guest = |args: &[&str]| cluster.cli(Node(1), &[args, &["--password-file", &first]].concat());
    let refused = cluster.cli(Node(1), &["status"]);
    assert_eq!(refused.status.code(), Some(1), "guest has another password: {refused:?}");
    let added = as_guest(&["user", "add", "bob", "--tags", "monitoring", "--new-password-file", &second]);
    assert!(added.status.success(), "{added:?}");
    let bob = ["--username", "bob", "--password-file", &second];
    let status = cluster.cli(Node(1), &[&["status"][..], &bob].concat());
    assert!(status.status.success(), "{status:?}");
    let denied = cluster.cli(Node(1), &[&["user", "delete", "guest"][..], &bob].concat());
    assert_eq!(denied.status.code(), Some(1), "{denied:?}");
    let log = cluster.await_log(Node(1), "outcome=\"refused\"");
    for entry in [
        "audit: PUT /api/users/bob user=\"guest\" client=127.0.0.1 outcome=\"done\"",
        "audit: DELETE /api/users/guest user=\"bob\" client=127.0.0.1 outcome=\"refused\"",
    ] {
        assert!(log.contains(entry), "no {entry} in {log}");
    }
    assert!(!log.contains("-secret"), "{log}");
}

#[test]
fn every_node_accepts_access_tokens() {
    let directory = tempfile::tempdir().unwrap();
    let keys = file(directory.path(), "jwks.json", KEYS);
    let cluster = Cluster::start_with(3, &["--set", &format!("oauth.jwks-file={keys}")]);
    let amqp = cluster.setting(Node(2), "amqp", "listen");
    let uri = file(directory.path(), "uri", &format!("amqp://whoever:{TOKEN}@{amqp}"));
    let bench = ["bench", "--uri", &format!("@{uri}"), "--messages", "100", "--size", "64"];
    let moved = warren(&bench);
    assert!(moved.status.success(), "{moved:?}");
    let other = warren(&[&bench[..], &["--queue-prefix", "other"]].concat());
    assert!(String::from_utf8_lossy(&other.stderr).contains("refused for user 'shop'"), "{other:?}");

    let token = file(directory.path(), "token", TOKEN);
    fill(&cluster, Node(1), "100");
    cluster.await_output(Node(3), &["queues", "--json", "--password-file", &token], "\"ready\": 100");
    let refused = cluster.cli(Node(3), &["vhost", "add", "new", "--password-file", &token]);
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("user 'shop' needs the tag administrator"),
        "{refused:?}"
    );
}
