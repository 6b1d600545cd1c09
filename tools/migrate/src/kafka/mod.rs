//! Copies a Kafka cluster to Warren: topics, records at their original offsets, and the offsets of groups.
//!
//! The migration keeps no state of its own. The end of a partition in Warren is the position of its copy, and Warren
//! accepts an append only at that position, so the migration can be killed or run twice at any time.
//!
//! - `rounds.rs` repeats the steps below, and decides when the cut-over is complete
//! - `survey.rs` finds the source's topics and their bounds
//! - `topics.rs` creates them in Warren, and `configs.rs` copies their configs
//! - `records.rs` copies a partition, and `verify.rs` compares it with its copy
//! - `groups.rs` copies committed offsets

mod configs;
mod groups;
mod records;
mod rounds;
mod survey;
mod topics;
mod verify;

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;
use regex::Regex;
use warren_kafka::ErrorCode;
use warren_kafka::messages::import_records;
pub use warren_kafka_client::Address;
use warren_kafka_client::{Brokers, Cause, Options};

use self::rounds::Rounds;

const OPTIONS: Options = Options { client_id: "warren-migrate", timeout: Duration::from_secs(30) };

/// A regular expression that must match a whole name.
#[derive(Clone, Debug)]
pub struct Pattern(Regex);

impl std::str::FromStr for Pattern {
    type Err = regex::Error;

    fn from_str(text: &str) -> Result<Self, regex::Error> {
        // An error should quote the user's text.
        Regex::new(text)?;
        Regex::new(&format!("^(?:{text})$")).map(Self)
    }
}

/// Selects topics or groups by name.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The names to migrate; `None` for all.
    pub include: Option<Pattern>,
    /// The exceptions.
    pub exclude: Option<Pattern>,
}

impl Selection {
    fn has(&self, name: &str) -> bool {
        let matches = |pattern: &Pattern| pattern.0.is_match(name);
        self.include.as_ref().is_none_or(matches) && !self.exclude.as_ref().is_some_and(matches)
    }

    /// Whether a topic is left out as a provider's own. Managed services do not mark theirs as internal, but their names
    /// begin with two underscores. A pattern that spells these out asks for them.
    fn omits(&self, topic: &str) -> bool {
        topic.starts_with("__") && !self.include.as_ref().is_some_and(|pattern| pattern.0.as_str().contains("__"))
    }
}

/// The settings of a migration.
#[derive(Clone, Debug)]
pub struct Migration {
    /// The Kafka cluster.
    pub from: Address,
    /// The Warren cluster.
    pub to: Address,
    /// The topics to copy. Kafka's internal topics are never copied, and others that begin with `__` only if the
    /// pattern contains that.
    pub topics: Selection,
    /// The groups whose offsets in these topics are copied.
    pub groups: Selection,
    /// The number of partitions, topics or groups to work on concurrently.
    pub jobs: usize,
    /// Whether to verify the copy and end once the source is idle. Otherwise the source is followed indefinitely.
    pub cut_over: bool,
    /// The number of offsets at the end of each partition whose records are verified; `None` for all.
    pub verify_last: Option<u64>,
}

/// The state of a migration after a round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The number of topics that are being copied.
    pub topics: usize,
    /// The number of their partitions.
    pub partitions: usize,
    /// The number of groups with offsets in them.
    pub groups: usize,
    /// The records that this run has copied.
    pub records: u64,
    /// Their size in bytes, as they are compressed.
    pub bytes: u64,
    /// The offsets that remain to be copied, over all partitions.
    pub lag: u64,
    /// The number of verified partitions.
    pub verified: usize,
    /// The topics and groups that cannot be migrated, each with the reason.
    pub failures: Vec<String>,
    /// An error that is being retried, or the reason why the cut-over cannot complete yet.
    pub waiting: Option<String>,
}

/// A report to the user.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A change or a problem, which is reported once.
    Notice(&'a str),
    /// A round has ended.
    Progress(&'a Status),
}

/// Why a step of a migration failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request has failed.
    #[error(transparent)]
    Request(#[from] warren_kafka_client::Error),
    /// The step may succeed in a later round.
    #[error("{0}")]
    Transient(String),
    /// Repeating the step does not help.
    #[error("{0}")]
    Permanent(String),
}

impl Error {
    fn code(&self) -> Option<ErrorCode> {
        if let Self::Request(error) = self { error.code() } else { None }
    }

    fn is_transient(&self) -> bool {
        match self {
            // Retention can remove an offset between the survey and the fetch.
            Self::Request(error) => error.is_transient() || error.code() == Some(ErrorCode::OFFSET_OUT_OF_RANGE),
            Self::Transient(_) => true,
            Self::Permanent(_) => false,
        }
    }

    /// Whether it concerns the whole migration rather than one topic or group.
    fn is_fatal(&self) -> bool {
        matches!(self, Self::Request(error) if matches!(error.cause, Cause::Login(_)))
    }
}

/// One job's connections to both clusters.
#[derive(Clone)]
struct Link {
    source: Brokers,
    target: Brokers,
}

/// Distributes items over the links, and returns the results in any order.
async fn each<T, R>(
    links: &mut [Link],
    items: impl IntoIterator<Item = T>,
    work: impl AsyncFn(&mut Link, T) -> R,
) -> Vec<R> {
    let items = &RefCell::new(items.into_iter().fuse());
    let work = &work;
    let next = || items.borrow_mut().next();
    let jobs = links.iter_mut().map(|link| async move {
        let mut results = Vec::new();
        while let Some(item) = next() {
            results.push(work(link, item).await);
        }
        results
    });
    join_all(jobs).await.into_iter().flatten().collect()
}

impl Migration {
    /// Copies until the cut-over is complete, or until the future is dropped. The migration has succeeded if the result
    /// has no failures.
    ///
    /// # Errors
    /// A cluster is unreachable at the start, refuses the login, or is unsuitable.
    pub async fn run(&self, report: &dyn Fn(Event<'_>)) -> Result<Status, Error> {
        let brokers = |address: &Address| Brokers::new(address.clone(), OPTIONS);
        let mut link = Link { source: brokers(&self.from), target: brokers(&self.to) };
        let source = cluster_id(&mut link.source, &self.from).await?;
        if source == cluster_id(&mut link.target, &self.to).await? {
            return Err(Error::Permanent(format!("{} and {} are the same cluster", self.from, self.to)));
        }
        // Kafka and earlier releases of Warren close the connection.
        link.target.send(None, &import_records::Request::default()).await.map_err(|error| {
            Error::Permanent(format!("the target must run Warren 0.4.0 or later, without a resource alarm: {error}"))
        })?;
        Rounds::new(self, source, vec![link; self.jobs.max(1)], report).run().await
    }
}

async fn cluster_id(brokers: &mut Brokers, address: &Address) -> Result<String, Error> {
    let metadata = brokers.metadata(None).await.map_err(|error| {
        let is_closed = matches!(&error.cause, Cause::Io(error) if error.kind() == std::io::ErrorKind::UnexpectedEof);
        let hint = if is_closed { "; check whether the listener needs a login or TLS" } else { "" };
        Error::Permanent(format!("cannot use {address}: {error}{hint}"))
    })?;
    metadata.cluster_id.ok_or_else(|| Error::Permanent(format!("{address} reports no cluster ID")))
}
