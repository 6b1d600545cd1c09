//! Logins, sessions, TLS, the audit log and requests between nodes.

use super::*;

/// The log names users who change something or are refused. Names cannot forge lines in it.
#[tokio::test]
async fn changes_and_refusals_are_audited() {
    #[derive(Clone, Default)]
    struct Log(Arc<parking_lot::Mutex<Vec<u8>>>);
    impl std::io::Write for Log {
        fn write(&mut self, text: &[u8]) -> std::io::Result<usize> {
            self.0.lock().extend(text);
            Ok(text.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let log = Log::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).finish();
    let _logging = tracing::subscriber::set_default(subscriber);
    // With a single dispatcher, `tracing` would ask only the thread that first reaches a log statement, which may
    // belong to another test.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default());
    // Other tests may have reached these log statements without a subscriber, which disables them.
    tracing::callsite::rebuild_interest_cache();
    let served = Served::new().await;
    served.ask("boss", |client| client.put::<()>("/api/vhosts/new%0Aone", &())).await.unwrap();
    served.get("boss", "/api/parameters").await.unwrap();
    served.user("planner", "policymaker");
    let permissions = Permissions::all();
    served.cluster.agree(&Command::SetPermissions { user: "planner".to_owned(), vhost: "/".to_owned(), permissions });
    let policy = json!({"pattern": "^a", "definition": {"max-length": 5}});
    served.ask("planner", move |client| client.put::<()>("/api/policies/%2F/short", &policy)).await.unwrap();
    served.ask("planner", |client| client.delete::<()>("/api/users/boss", &[("x", "hidden")])).await.unwrap_err();
    let user = json!({"password": "hidden", "tags": []});
    served.ask("boss", move |client| client.put::<()>("/api/users/bob", &user)).await.unwrap();
    served.get("some\nbody", "/api/vhosts").await.unwrap_err();
    let text = String::from_utf8(log.0.lock().clone()).unwrap();
    let lines: Vec<&str> = text.lines().filter(|line| line.contains("client=127.0.0.1")).collect();
    let audit = |line: &str, act: &str| {
        let (at, response) = line.split_once(" audit: ").unwrap_or_default();
        assert!(at.ends_with("INFO") && response == act, "{line} instead of {act}");
    };
    assert_eq!(lines.len(), 6, "{text}");
    audit(lines[0], r#"PUT /api/vhosts/new%0Aone user="boss" client=127.0.0.1 outcome="done" status=201"#);
    audit(lines[1], r#"PUT /api/policies/%2F/short user="planner" client=127.0.0.1 outcome="done" status=201"#);
    assert!(lines[2].contains("Not administrator user"), "{text}");
    audit(lines[3], r#"DELETE /api/users/boss user="planner" client=127.0.0.1 outcome="refused" status=401"#);
    audit(lines[4], r#"PUT /api/users/bob user="boss" client=127.0.0.1 outcome="done" status=201"#);
    assert!(lines[5].contains(r#"user="some\nbody""#) && lines[5].contains("wrong password"), "{text}");
    assert!(!text.contains("hidden"), "{text}");
}

#[tokio::test]
async fn reads_need_a_tag_and_changes_need_an_administrator() {
    let served = Served::new().await;
    assert_eq!(status_of(served.get("stranger", "/api/nodes").await), 401);
    assert_eq!(status_of(served.get("nobody", "/api/nodes").await), 401);
    assert_eq!(served.get("watcher", "/api/nodes").await.unwrap()["raft_leader"], "here");
    let add = |client: Client| client.put::<()>("/api/vhosts/new%2Fone", &());
    assert_eq!(status_of(served.ask("watcher", add).await), 401);
    served.ask("boss", add).await.unwrap();
    let limit = |client: Client| {
        client.put::<()>("/api/vhost-limits/new%2Fone", &json!({"max-queues": 5, "max-connections": 7}))
    };
    served.ask("boss", limit).await.unwrap();
    let lift = |client: Client| client.put::<()>("/api/vhost-limits/new%2Fone", &json!({"max-connections": -1}));
    served.ask("boss", lift).await.unwrap();
    let unknown = |client: Client| client.put::<()>("/api/user-limits/boss", &json!({"max-queues": 5}));
    let error = served.ask("boss", unknown).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "unknown limit 'max-queues', expected one of max-connections, max-channels, max-publish-rate, max-publish-byte-rate"
    );
    let vhosts = json!([{"name": "/", "limits": {}}, {"name": "new/one", "limits": {"max-queues": 5}}]);
    let response = served.get("boss", "/api/vhosts").await.unwrap();
    assert_eq!(json!([only(&response[0], &vhosts[0]), only(&response[1], &vhosts[1])]), vhosts);
    assert_eq!(status_of(served.get("boss", "/api/nothing").await), 404);
    assert_eq!(status_of(served.ask("boss", |client| client.put::<()>("/api/queues", &())).await), 405);
}

#[tokio::test]
async fn internal_routes_are_refused_at_the_http_address() {
    let served = Served::new().await;
    assert_eq!(status_of(served.get("boss", "/api/local/exchanges").await), 401);
    // Nodes of release 0.1.0 use this route until all of them are upgraded.
    assert_eq!(served.get("watcher", "/api/local/links").await.unwrap(), json!([]));
    served.cluster.agree(&Command::RaiseVersion { to: 1 });
    assert_eq!(status_of(served.get("watcher", "/api/local/links").await), 401);
}

#[tokio::test]
async fn the_page_is_served_and_unknown_paths_are_not_found() {
    let served = Served::new().await;
    let (page, text) = send(&served, "GET", "/", &[], "").await;
    assert!(text.starts_with("<!doctype html>"));
    assert!(
        page.headers["content-security-policy"].to_str().unwrap().starts_with("default-src 'self'; connect-src 'self'")
    );
    let (script, _) = send(&served, "GET", "/page/main.js", &[], "").await;
    assert_eq!(script.headers["content-type"], "text/javascript; charset=utf-8");
    let tag = script.headers["etag"].to_str().unwrap();
    let (same, _) = send(&served, "GET", "/page/main.js", &[("if-none-match", tag)], "").await;
    assert_eq!(same.status, 304);
    // The page names its files so that browsers need not ask again.
    let named = text.split('"').find(|part| part.ends_with("/main.js")).unwrap();
    let (lasting, _) = send(&served, "GET", format!("/{named}").leak(), &[], "").await;
    assert!(lasting.headers["cache-control"].to_str().unwrap().contains("immutable"), "{named}");
    let (other, _) = send(&served, "GET", "/page/other-version/main.js", &[], "").await;
    assert_eq!((other.status.as_u16(), &other.headers["cache-control"]), (200, &"no-cache".parse().unwrap()));
    let (gone, text) = send(&served, "GET", "/page/none.js", &[], "").await;
    assert_eq!((gone.status.as_u16(), text.contains("Object Not Found")), (404, true));
}

#[tokio::test]
async fn the_page_has_sessions_and_others_basic_authentication() {
    let served = Served::new().await;
    served.cluster.agree(&Command::RaiseVersion { to: 2 });
    let page = ("x-warren-page", "1");
    let form = "username=watcher&password=secret";
    // Tools that check a login get what they always got.
    let (tool, text) = send(&served, "POST", "/api/login", &[], form).await;
    assert_eq!((text.as_str(), tool.headers.get("set-cookie")), ("\"ok\"", None));
    let (wrong, _) = send(&served, "POST", "/api/login", &[page], "username=watcher&password=x").await;
    // Browsers know no such scheme, so they do not ask for a password themselves.
    assert_eq!((wrong.status.as_u16(), &wrong.headers["www-authenticate"]), (401, &"Warren-Session".parse().unwrap()));
    let (nobody, _) = send(&served, "POST", "/api/login", &[page], "username=nobody&password=secret").await;
    assert_eq!((nobody.status.as_u16(), nobody.headers.get("set-cookie")), (401, None));

    let (begun, _) = send(&served, "POST", "/api/login", &[page], form).await;
    let cookie = begun.headers["set-cookie"].to_str().unwrap();
    assert!(cookie.ends_with("; Path=/; HttpOnly; SameSite=Strict"), "{cookie}");
    let cookie = ("cookie", cookie.split(';').next().unwrap());
    let (_, me) = send(&served, "GET", "/api/whoami", &[page, cookie], "").await;
    assert_eq!(serde_json::from_str::<Value>(&me).unwrap()["name"], "watcher");
    let (forged, _) = send(&served, "GET", "/api/whoami", &[cookie], "").await;
    assert_eq!(forged.status, 401);
    assert!(forged.headers["www-authenticate"].to_str().unwrap().starts_with("Basic"));
    // A session may do what its user may.
    let (refused, _) = send(&served, "DELETE", "/api/users/nobody", &[page, cookie], "").await;
    assert_eq!(refused.status, 401);
    // The session key is not among the visible parameters.
    let parameters = served.get("boss", "/api/parameters").await.unwrap();
    let definitions = served.get("boss", "/api/definitions").await.unwrap();
    assert!(!format!("{parameters}{definitions}").contains("session"));

    let (ended, _) = send(&served, "DELETE", "/api/login", &[page, cookie], "").await;
    assert_eq!(ended.status, 204);
    let (after, _) = send(&served, "GET", "/api/whoami", &[page, cookie], "").await;
    assert_eq!(after.status, 401);
}

/// The same port serves TLS and plain connections.
#[tokio::test]
async fn the_api_offers_optional_tls() {
    let directory = tempfile::tempdir().unwrap();
    let certificate = directory.path().join("certificate");
    let key = directory.path().join("key");
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    std::fs::write(&certificate, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let files = warren_tls::ServerSettings { certificate: certificate.clone(), key, ..Default::default() };
    let server = Arc::new(warren_tls::Server::new(files).unwrap());
    let served = Served::with(Some(Encryption { server, admits_plain: false })).await;
    let ask = |authorities| {
        let target = Target {
            node: format!("https://localhost:{}", served.address.port()),
            authorities,
            username: "watcher".to_owned(),
            password: "secret".into(),
        };
        tokio::task::spawn_blocking(move || Client::new(target).get::<Value>("/api/whoami", &[]))
    };
    assert_eq!(ask(Some(certificate)).await.unwrap().unwrap()["name"], "watcher");
    let untrusted = ask(None).await.unwrap().unwrap_err().to_string();
    assert!(untrusted.starts_with("no response from https://localhost"), "{untrusted}");
    assert_eq!(served.get("watcher", "/api/whoami").await.unwrap()["name"], "watcher", "this machine may do without");
}

#[tokio::test]
async fn remote_clients_without_tls_reach_only_harmless_endpoints() {
    use axum::extract::{ConnectInfo, Request};
    use axum::http::header::{HOST, LOCATION};
    use tower::ServiceExt;

    let cluster = Arc::new(FakeCluster::new());
    let api = crate::routes::router(Api::new(services(&cluster), settings(), Trust::everybody()));
    let from = Caller::plain(([10, 0, 0, 9], 5000).into());
    for (path, is_exposed, status) in [
        ("/", false, 200),
        ("/", true, 307),
        ("/health", true, 200),
        ("/health/live", true, 200),
        ("/metrics", true, 403),
        ("/api/overview", true, 403),
        ("/api/overview", false, 401),
    ] {
        let mut request = Request::builder().uri(path).header(HOST, "warren-1:15672").body(String::new()).unwrap();
        request.extensions_mut().insert(ConnectInfo(Caller { is_exposed, ..from }));
        let response = api.clone().oneshot(request).await.unwrap();
        assert_eq!(response.status(), status, "{path}");
        if status == 307 {
            assert_eq!(response.headers()[LOCATION], "https://warren-1:15672/");
        }
    }
}

/// Nodes pass on what users ask them over the connections that they have for each other.
#[tokio::test]
async fn nodes_answer_each_other_beside_their_own_protocol() {
    use axum::http::Request;
    use tonic::body::Body;
    use tower::ServiceExt;

    let served = Served::new().await;
    let directory = tempfile::tempdir().unwrap();
    let secret = directory.path().join("secret");
    std::fs::write(&secret, "a secret ".repeat(9)).unwrap();
    for trust in [Trust::everybody(), Trust::read(&secret, false).unwrap()] {
        let settings = Settings { public_metrics: false, ..settings() };
        let api = Server::new(services(&served.cluster), settings, trust.clone());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tonic::transport::Server::builder().add_routes(api.for_nodes());
        tokio::spawn(server.serve_with_incoming(warren_trust::connections(listener, trust.clone())));
        let channel = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
        let channel = channel.connect_with_connector_lazy(warren_trust::dialer(&trust));
        for (path, login, status) in [
            ("/api/local/exchanges", "Basic d2F0Y2hlcjpzZWNyZXQ=", 200),
            ("/api/local/exchanges", "Basic d2F0Y2hlcjp3cm9uZw==", 401),
            ("/api/local/consumer-group-topics", "Basic d2F0Y2hlcjpzZWNyZXQ=", 200),
            ("/api/local/consumer-group-topics", "Basic d2F0Y2hlcjp3cm9uZw==", 401),
            // Everything else is for the other listener: this is how older nodes answer, too.
            ("/api/overview", "Basic d2F0Y2hlcjpzZWNyZXQ=", 0),
        ] {
            let request = Request::builder().uri(path).header("authorization", login).body(Body::empty()).unwrap();
            let answer = channel.clone().oneshot(request).await.unwrap();
            let is_of_grpc = answer.headers().contains_key("grpc-status");
            assert_eq!(if is_of_grpc { 0 } else { answer.status().as_u16() }, status, "{path}");
        }
    }
}

#[tokio::test]
async fn failed_logins_are_throttled() {
    let served = Served::new().await;
    let login = |password: String| {
        let target = Target {
            node: format!("http://{}", served.address),
            authorities: None,
            username: "boss".to_owned(),
            password: password.as_str().into(),
        };
        tokio::task::spawn_blocking(move || Client::new(target).get::<Value>("/api/whoami", &[]))
    };
    for nth in 0..10 {
        assert_eq!(status_of(login(format!("guess {nth}")).await.unwrap()), 401);
    }
    let error = login("one more".to_owned()).await.unwrap().unwrap_err();
    assert_eq!(error.status(), Some(429));
    assert!(error.to_string().starts_with("too many failed logins from this address"), "{error}");
    // Other users at this address are unaffected.
    served.get("watcher", "/api/whoami").await.unwrap();
}
