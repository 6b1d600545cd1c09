//! Moves messages, several queues at a time. Each queue has a link that ends when the queue is
//! empty. Streams are copied up to their end at the time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use warren_amqp::{Method, ShortStr, queue};
use warren_amqp_client::{CHANNEL, Client, ClientError, ConnectOptions, DEFAULT_TIMEOUT, Uri};
use warren_links::{Connector, Ended, LinkPlan, LinkState, run_link};

use super::{Copied, Journal, MigrateError};

const NOT_FOUND: u16 = 404;

/// How the migration connects to brokers.
const CONNECT_OPTIONS: ConnectOptions =
    ConnectOptions { product: "warren migrate", name: None, heartbeat: 0, timeout: DEFAULT_TIMEOUT };

/// Pause before an interrupted link reconnects.
const RECONNECT: Duration = Duration::from_secs(1);

/// A queue by virtual host and name.
type Name = (String, String);

/// How many messages are ready in these queues. Queues that do not exist are left out.
///
/// # Errors
/// The connection fails, or the broker refuses the request.
pub async fn lengths(uri: &Uri, queues: &[Name]) -> Result<BTreeMap<Name, u64>, MigrateError> {
    let mut lengths = BTreeMap::new();
    let mut connected: Option<(String, Client)> = None;
    for (vhost, name) in queues {
        let mut client = match connected.take() {
            Some((at, client)) if at == *vhost => client,
            _ => Client::connect(&Uri { vhost: vhost.clone(), ..uri.clone() }, &CONNECT_OPTIONS).await?,
        };
        let passive = queue::Declare { queue: ShortStr::truncated(name), passive: true, ..Default::default() };
        match client.call(CHANNEL, &passive).await {
            Ok(Method::QueueDeclareOk(found)) => {
                lengths.insert((vhost.clone(), name.clone()), found.message_count.into());
                connected = Some((vhost.clone(), client));
            }
            Ok(_) => return Err(client.unexpected("reply to queue.declare").into()),
            // A missing queue closes the channel, so the next queue gets a new connection.
            Err(ClientError::Closed { code: NOT_FOUND, .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(lengths)
}

/// Progress of a move, to be read while it runs.
#[derive(Debug, Default)]
pub struct Progress {
    finished: AtomicU64,
    queues: AtomicU64,
    running: Mutex<BTreeMap<Name, Arc<LinkState>>>,
    streams: Mutex<BTreeMap<Name, Copied>>,
    failed: Mutex<BTreeMap<Name, String>>,
}

impl Progress {
    /// Messages moved so far.
    #[must_use]
    pub fn moved(&self) -> u64 {
        let running = self.running.lock();
        self.finished.load(Ordering::Relaxed) + running.values().map(|state| state.total()).sum::<u64>()
    }

    /// Queues moved completely.
    #[must_use]
    pub fn queues(&self) -> u64 {
        self.queues.load(Ordering::Relaxed)
    }

    /// Why a queue stalls, if one does.
    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        let running = self.running.lock();
        running.iter().find_map(|((_, name), state)| Some(format!("{name}: {}", state.trouble()?)))
    }

    /// Queues that could not be moved, and why.
    #[must_use]
    pub fn failed(&self) -> BTreeMap<Name, String> {
        self.failed.lock().clone()
    }

    /// Records in the journal how far streams have been copied.
    pub fn record(&self, journal: &mut Journal) {
        let running = self.running.lock();
        let streams = self.streams.lock();
        for (name, before) in &*streams {
            let copied = running.get(name).map_or(*before, |state| before.and(state));
            journal.reached(&name.0, &name.1, copied);
        }
    }
}

impl Copied {
    /// Adds what a link has copied since.
    fn and(self, state: &LinkState) -> Self {
        Self { next: state.next().or(self.next), messages: self.messages + state.total(), ..self }
    }
}

/// A queue to move, or a stream to copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    /// The queue.
    pub name: Name,
    /// For a stream, how far it was copied before.
    pub stream: Option<Copied>,
}

/// A move of many queues.
#[derive(Clone, Debug)]
pub struct Move {
    /// The source.
    pub from: Uri,
    /// The target.
    pub to: Uri,
    /// How many queues are moved at a time.
    pub jobs: usize,
    /// Limit of unacknowledged messages per queue.
    pub prefetch: u16,
}

impl Move {
    /// Moves the messages of all these queues; false if `stop` ended it early. Queues that fail are
    /// in [`Progress::failed`].
    pub async fn run(&self, tasks: Vec<Task>, progress: &Arc<Progress>, stop: &CancellationToken) -> bool {
        let tasks = Arc::new(Mutex::new(tasks.into_iter()));
        let mut jobs = JoinSet::new();
        for _ in 0..self.jobs.max(1) {
            let this = self.clone();
            let tasks = Arc::clone(&tasks);
            let progress = Arc::clone(progress);
            let stop = stop.clone();
            jobs.spawn(async move {
                loop {
                    let Some(task) = tasks.lock().next() else { return true };
                    if this.move_queue(task, &progress, &stop).await == Ended::Stopped {
                        return false;
                    }
                }
            });
        }
        let mut all = true;
        while let Some(ended) = jobs.join_next().await {
            all &= ended.unwrap_or(false);
        }
        all
    }

    async fn move_queue(&self, task: Task, progress: &Progress, stop: &CancellationToken) -> Ended {
        let (vhost, queue) = &task.name;
        let at = |uri: &Uri| Uri { vhost: vhost.clone(), ..uri.clone() };
        let mut plan = LinkPlan::emptying(at(&self.from), at(&self.to), queue, self.prefetch, RECONNECT);
        if let Some(copied) = task.stream {
            progress.streams.lock().insert(task.name.clone(), copied);
            plan = plan.copying(copied.next);
        }
        let state = Arc::new(LinkState::default());
        progress.running.lock().insert(task.name.clone(), Arc::clone(&state));
        let ended = run_link(&plan, &Connector::remote(), &state, stop).await;
        // All under one lock, so that readers neither miss these messages nor count them twice.
        let mut running = progress.running.lock();
        running.remove(&task.name);
        progress.finished.fetch_add(state.total(), Ordering::Relaxed);
        if let Some(copied) = task.stream {
            let copied = Copied { whole: ended == Ended::Done, ..copied.and(&state) };
            progress.streams.lock().insert(task.name.clone(), copied);
        }
        match ended {
            Ended::Done => drop(progress.queues.fetch_add(1, Ordering::Relaxed)),
            Ended::Failed => {
                let error = state.snapshot().last_error.map(|(error, _)| error).unwrap_or_default();
                progress.failed.lock().insert(task.name, error);
            }
            Ended::Stopped => {}
        }
        ended
    }
}

/// Compares the end of a migration with its beginning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Messages to be moved.
    pub expected: u64,
    /// Messages that arrived.
    pub arrived: u64,
    /// Messages still in the source.
    pub left: u64,
    /// Queues that lack messages, and how many.
    pub short: Vec<(Name, u64)>,
    /// Surplus messages: duplicates after an interruption, or messages published meanwhile.
    pub extra: u64,
}

impl Verdict {
    /// Compares both brokers' current counts with the journal.
    #[must_use]
    pub fn of(journal: &Journal, queues: &[Name], source: &BTreeMap<Name, u64>, target: &BTreeMap<Name, u64>) -> Self {
        let mut verdict = Self::default();
        for name in queues {
            let Some(count) = journal.queue(&name.0, &name.1) else { continue };
            let arrived = target.get(name).copied().unwrap_or(0).saturating_sub(count.before);
            let there = source.get(name).copied().unwrap_or(0);
            // A stream's messages stay in the source, and its count is not exact.
            let (expected, left) = match journal.copied(&name.0, &name.1) {
                Some(Copied { messages, whole: true, .. }) => (messages, 0),
                Some(Copied { messages, .. }) => (there.max(messages), there.saturating_sub(messages).max(1)),
                None => (count.expected, there),
            };
            verdict.expected += expected;
            verdict.arrived += arrived;
            verdict.left += left;
            verdict.extra += (arrived + left).saturating_sub(expected);
            if arrived + left < expected {
                verdict.short.push((name.clone(), expected - arrived - left));
            }
        }
        verdict
    }

    /// Whether no message is missing or left in the source.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.left == 0 && self.short.is_empty()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::QueueCount;
    use super::*;

    #[test]
    fn each_queue_is_compared_separately() {
        let directory = tempfile::tempdir().unwrap();
        let mut journal = Journal::open(&directory.path().join("j"), "a", "b").unwrap();
        let name = |name: &str| ("/".to_owned(), name.to_owned());
        let names = [name("whole"), name("short"), name("twice"), name("left")];
        for (_, queue) in &names {
            journal.note("/", queue, QueueCount { expected: 10, before: 2 });
        }
        let target = names.iter().cloned().zip([12, 11, 13, 8]).collect();
        let source = names.iter().cloned().zip([0, 0, 0, 4]).collect();
        let verdict = Verdict::of(&journal, &names, &source, &target);
        assert_eq!((verdict.expected, verdict.arrived, verdict.left, verdict.extra), (40, 36, 4, 1));
        assert_eq!(verdict.short, [(name("short"), 1)]);
        assert!(!verdict.is_complete());
    }

    #[test]
    fn a_copied_stream_is_complete_although_it_stays_in_the_source() {
        let directory = tempfile::tempdir().unwrap();
        let mut journal = Journal::open(&directory.path().join("j"), "a", "b").unwrap();
        let name = ("/".to_owned(), "s".to_owned());
        let counts = |count| BTreeMap::from([(name.clone(), count)]);
        // The source's count lags behind: it says nine, but there are ten messages.
        journal.note("/", "s", QueueCount { expected: 9, before: 0 });
        for (messages, whole, arrived, good) in [(10, true, 10, true), (4, false, 4, false), (10, true, 9, false)] {
            journal.reached("/", "s", Copied { next: Some(messages), messages, whole });
            let verdict = Verdict::of(&journal, std::slice::from_ref(&name), &counts(9), &counts(arrived));
            assert_eq!(verdict.is_complete(), good, "{verdict:?}");
        }
    }
}
