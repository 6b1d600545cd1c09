//! An inbox in Redis, for consumers whose work is not part of a database transaction, such as calling a payment
//! service, writing a file, or using a database that has no inbox store.
//!
//! [`RedisInbox::once`] claims a message by its id, does the work, and marks the message as handled. During the work,
//! the claim is a lease: if the process dies, the lease expires, and another process handles the message.
//!
//! # Guarantees
//!
//! A message is marked as handled only after the work has succeeded, so Redis never reports unfinished work as done. It
//! may report finished work as new: if the process died before marking it, if Redis has lost its data, or if a process
//! was suspended for longer than its lease. The work then runs again. Work that must never run twice needs a safeguard
//! in the same system as the work, such as a unique key, or an [`Inbox`](crate::inbox::Inbox) in the database's
//! transaction.

mod primary;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use redis::RedisError;
use sha2::{Digest, Sha256};

use self::primary::{Deployment, Primary};
use crate::backoff::Backoff;
use crate::consumer::Failure;
use crate::inbox::AdmitError;
use crate::message::{Delivery, millis};

/// The default for [`RedisInbox::lease`].
const DEFAULT_LEASE: Duration = Duration::from_secs(30);
/// The minimum lease and retention time. Redis rejects an expiry of zero.
const MIN_TTL: Duration = Duration::from_secs(1);
/// The default for [`RedisInbox::known_for`].
const DEFAULT_RETENTION: Duration = Duration::from_secs(7 * 86_400);
/// The delays between attempts while another process holds the claim, or Redis is unavailable.
const RETRY: Backoff = Backoff { first: Duration::from_millis(50), longest: Duration::from_secs(2) };
/// Connection attempts at startup, since Redis may be starting at the same time.
const CONNECT_ATTEMPTS: u32 = 7;
/// Sets a claim's time to live, if this process still owns the claim. A time of zero releases it.
const SET_TTL_IF_OWNER: &str = "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end \
                       return redis.call('pexpire', KEYS[1], ARGV[2])";

/// The inbox of one consumer, in Redis 7 or later, or Valkey. Clones share the same connection.
///
/// ```no_run
/// # async fn example(broker: warren_client::Broker) -> Result<(), Box<dyn std::error::Error>> {
/// use warren_client::RedisInbox;
///
/// let inbox = RedisInbox::connect("redis://localhost", "payments").await?;
/// let running = broker.consumer("orders").run(move |order| {
///     let inbox = inbox.clone();
///     async move { inbox.once(&order, async { Ok(println!("pay {}", order.message_id())) }).await }
/// });
/// # running.stop().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct RedisInbox {
    redis: Arc<Primary>,
    consumer: String,
    lease: Duration,
    known: Duration,
}

impl std::fmt::Debug for RedisInbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RedisInbox").field("consumer", &self.consumer).finish_non_exhaustive()
    }
}

/// The result of an attempt to claim a message.
#[derive(Debug, PartialEq, Eq)]
enum Known {
    /// The message was unknown, and is now claimed by this process.
    New,
    /// Another process is handling the message.
    Claimed,
    Handled,
    /// A message with a different body has the same id.
    OtherBody,
}

impl RedisInbox {
    /// Connects to the inbox of a consumer. All instances of a consumer must use the same name, and different consumers
    /// must use different names.
    ///
    /// The URI starts with `redis://`, `rediss://` (TLS) or `redis+unix://`. TLS uses the system's root
    /// certificates, or those in `SSL_CERT_FILE`. If the server redirects a command, it is used as the
    /// entry point of its cluster.
    ///
    /// # Errors
    /// The URI is invalid, or Redis is unreachable or does not accept writes.
    pub async fn connect(uri: &str, consumer: impl Into<String>) -> Result<Self, RedisError> {
        Self::open(Deployment::server(uri)?, consumer.into()).await
    }

    /// Like [`connect`](Self::connect), with the URIs of several nodes of a Redis Cluster.
    ///
    /// # Errors
    /// A URI is invalid, or the cluster is unreachable or does not accept writes.
    pub async fn connect_cluster(nodes: &[impl AsRef<str>], consumer: impl Into<String>) -> Result<Self, RedisError> {
        Self::open(Deployment::cluster(nodes)?, consumer.into()).await
    }

    /// Like [`connect`](Self::connect), with the primary that Redis Sentinel reports. `primary` has the
    /// scheme, credentials and database of the data servers, and the service name in place of a host:
    /// `redis://:password@mymaster/0`.
    ///
    /// # Errors
    /// A URI is invalid, or no sentinel reports a primary that accepts writes.
    pub async fn connect_sentinel(
        sentinels: &[impl AsRef<str>],
        primary: &str,
        consumer: impl Into<String>,
    ) -> Result<Self, RedisError> {
        Self::open(Deployment::sentinel(sentinels, primary)?, consumer.into()).await
    }

    async fn open(deployment: Deployment, consumer: String) -> Result<Self, RedisError> {
        let inbox = Self {
            redis: Arc::new(Primary::new(deployment)),
            consumer,
            lease: DEFAULT_LEASE,
            known: DEFAULT_RETENTION,
        };
        // A trial claim detects a replica, a missing permission or a server that is too old. No message has
        // the empty ID.
        let mut attempt = 1;
        loop {
            match inbox.claim(&inbox.key(""), "").await {
                Ok(_) => return Ok(inbox),
                Err(error)
                    if attempt < CONNECT_ATTEMPTS && (error.is_io_error() || error.code() == Some("LOADING")) => {}
                Err(error) => return Err(error),
            }
            tokio::time::sleep(RETRY.after(attempt)).await;
            attempt += 1;
        }
    }

    fn key(&self, id: &str) -> String {
        format!("warren.inbox:{}:{id}", self.consumer)
    }

    /// Sets how long the ids of handled messages are retained. A message that is redelivered later counts as new.
    /// Default: 7 days.
    #[must_use]
    pub fn known_for(mut self, time: Duration) -> Self {
        self.known = time.max(MIN_TTL);
        self
    }

    /// Sets how long the claim of a dead process blocks other processes from handling its message. A running process
    /// renews its claim. If a process is suspended for longer than the lease, another process may handle the same
    /// message. Default: 30 s.
    #[must_use]
    pub fn lease(mut self, time: Duration) -> Self {
        self.lease = time.max(MIN_TTL);
        self
    }

    /// Runs `work` unless the message was handled before. If another process is handling the message, waits until that
    /// process has succeeded or failed. Also waits while Redis is unavailable.
    ///
    /// # Errors
    /// Returns the error of `work`, or [`Failure::Never`] if the message has no id or a different message has used its
    /// id.
    pub async fn once<F>(&self, message: &Delivery, work: F) -> Result<(), Failure>
    where
        F: Future<Output = Result<(), Failure>>,
    {
        let id = message.message_id();
        if id.is_empty() {
            return Err(AdmitError::NoId.into());
        }
        let key = self.key(id);
        let fingerprint = format!("{:x}", Sha256::digest(&message.body));
        // The UUID identifies the owner of the claim.
        let own_claim = format!("{fingerprint} {}", uuid::Uuid::now_v7());
        let mut asked = 0;
        loop {
            match self.claim(&key, &own_claim).await {
                Ok(Known::New) => break,
                Ok(Known::Handled) => return Ok(()),
                Ok(Known::OtherBody) => return Err(AdmitError::OtherBody(id.to_owned()).into()),
                Ok(Known::Claimed) => {}
                Err(error) => tracing::warn!(consumer = self.consumer, %error, "the inbox in Redis cannot be asked"),
            }
            asked += 1;
            tokio::time::sleep(RETRY.after(asked)).await;
        }
        let done = tokio::select! {
            done = work => done,
            never = self.hold(&key, &own_claim) => never,
        };
        let noted = match &done {
            Ok(()) => self.note(&key, &fingerprint).await,
            Err(_) => self.set_ttl(&key, &own_claim, Duration::ZERO).await.map(drop),
        };
        if let Err(error) = noted {
            tracing::warn!(consumer = self.consumer, id, %error, "Redis does not know what became of a message");
        }
        done
    }

    async fn claim(&self, key: &str, own_claim: &str) -> Result<Known, RedisError> {
        let mut claim = redis::cmd("SET");
        claim.arg(key).arg(own_claim).arg("NX").arg("GET").arg("PX").arg(millis(self.lease));
        let existing: Option<String> = self.redis.query(&claim).await?;
        Ok(existing.map_or(Known::New, |existing| known(&existing, own_claim)))
    }

    /// Marks the message as handled, even if another process has claimed it meanwhile.
    async fn note(&self, key: &str, fingerprint: &str) -> Result<(), RedisError> {
        let mut note = redis::cmd("SET");
        note.arg(key).arg(fingerprint).arg("PX").arg(millis(self.known));
        self.redis.query(&note).await
    }

    /// Sets the claim's time to live. Returns whether this process still owned the claim.
    async fn set_ttl(&self, key: &str, own_claim: &str, time: Duration) -> Result<bool, RedisError> {
        self.redis
            .query(redis::cmd("EVAL").arg(SET_TTL_IF_OWNER).arg(1).arg(key).arg(own_claim).arg(millis(time)))
            .await
    }

    /// Renews the claim periodically while the work runs. Never returns.
    async fn hold<T>(&self, key: &str, own_claim: &str) -> T {
        loop {
            tokio::time::sleep(self.lease / 3).await;
            match self.set_ttl(key, own_claim, self.lease).await {
                Ok(true) => {}
                Ok(false) => tracing::warn!(key, "a claim in Redis was lost: the message may be handled twice"),
                Err(error) => tracing::warn!(key, %error, "a claim in Redis cannot be prolonged"),
            }
        }
    }
}

/// Interprets the value that a failed claim has found. A claim consists of a fingerprint and an owner; a handled
/// message has only the fingerprint.
fn known(existing: &str, own_claim: &str) -> Known {
    let fingerprint = |claim: &str| claim.split(' ').next().map(str::to_owned);
    if existing == own_claim {
        // The reply to the first attempt was lost.
        Known::New
    } else if fingerprint(existing) != fingerprint(own_claim) {
        Known::OtherBody
    } else if existing.contains(' ') {
        Known::Claimed
    } else {
        Known::Handled
    }
}

#[cfg(test)]
#[allow(clippy::expect_used, clippy::unwrap_used)]
mod tests {
    use std::process::{Child, Command, Stdio};
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use tokio::sync::Notify;
    use tokio::time::timeout;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A Redis server that the test starts.
    struct Server {
        process: Child,
        directory: tempfile::TempDir,
    }

    impl Server {
        fn start() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let mut server = Command::new("redis-server");
            server.args(["--port", "0", "--save", "", "--unixsocket", "socket"]).current_dir(directory.path());
            let process = server.stdout(Stdio::null()).spawn().expect("redis-server is installed");
            Self { process, directory }
        }

        async fn inbox(&self) -> RedisInbox {
            let uri = format!("redis+unix://{}", self.directory.path().join("socket").display());
            let connected = async {
                loop {
                    match RedisInbox::connect(&uri, "packing").await {
                        Ok(inbox) => break inbox,
                        Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                    }
                }
            };
            timeout(TIMEOUT, connected).await.expect("Redis serves")
        }
    }

    impl Drop for Server {
        fn drop(&mut self) {
            let _ = self.process.kill();
            let _ = self.process.wait();
        }
    }

    fn delivery(id: &str, body: &'static str) -> Delivery {
        let sent = crate::Message::to_queue("q").id(id).body(body).encode().unwrap();
        Delivery::new("q", "", "q", false, (sent.properties, sent.body))
    }

    #[tokio::test]
    #[ignore = "starts redis-server: run `make client-library`"]
    async fn a_message_is_retried_until_it_is_handled_and_then_skipped() {
        let server = Server::start();
        let inbox = server.inbox().await;
        let handled = AtomicUsize::new(0);
        let order = delivery("1", "two apples");
        let fails = inbox.once(&order, async { Err(Failure::Later("no apples".to_owned())) }).await;
        assert_eq!(fails, Err(Failure::Later("no apples".to_owned())));
        let handle = async || {
            handled.fetch_add(1, SeqCst);
            Ok(())
        };
        for _ in 0..2 {
            inbox.once(&order, handle()).await.unwrap();
        }
        assert_eq!(handled.load(SeqCst), 1);
        let other = inbox.once(&delivery("1", "two pears"), async { Ok(()) }).await;
        assert!(matches!(&other, Err(Failure::Never(reason)) if reason.contains("another body")), "{other:?}");
        assert!(matches!(inbox.once(&delivery("", ""), async { Ok(()) }).await, Err(Failure::Never(_))));
    }

    #[tokio::test]
    #[ignore = "starts redis-server: run `make client-library`"]
    async fn a_second_consumer_waits_for_the_first() {
        let server = Server::start();
        let inbox = server.inbox().await;
        let begun = Arc::new(Notify::new());
        let resume = Arc::new(Notify::new());
        let first = {
            let inbox = inbox.clone();
            let begun = Arc::clone(&begun);
            let resume = Arc::clone(&resume);
            tokio::spawn(async move {
                let work = async {
                    begun.notify_one();
                    resume.notified().await;
                    Ok(())
                };
                inbox.once(&delivery("1", "body"), work).await
            })
        };
        timeout(TIMEOUT, begun.notified()).await.unwrap();
        let order = delivery("1", "body");
        let mut second = std::pin::pin!(inbox.once(&order, async { Err(Failure::never("handled twice")) }));
        assert!(timeout(Duration::from_millis(200), &mut second).await.is_err(), "it does not wait");
        resume.notify_one();
        assert_eq!(timeout(TIMEOUT, second).await.unwrap(), Ok(()));
        assert_eq!(first.await.unwrap(), Ok(()));
    }

    #[tokio::test]
    #[ignore = "starts redis-server: run `make client-library`"]
    async fn only_the_owner_can_renew_a_claim() {
        let server = Server::start();
        let inbox = server.inbox().await;
        assert_eq!(inbox.claim("key", "print me").await.unwrap(), Known::New);
        assert_eq!(inbox.claim("key", "print me").await.unwrap(), Known::New);
        assert_eq!(inbox.claim("key", "print you").await.unwrap(), Known::Claimed);
        assert!(!inbox.set_ttl("key", "print you", DEFAULT_LEASE).await.unwrap());
        assert!(inbox.set_ttl("key", "print me", Duration::ZERO).await.unwrap());
        assert_eq!(inbox.claim("key", "print you").await.unwrap(), Known::New);
    }
}
