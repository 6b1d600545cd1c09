//! The task of a group that has members or requests. It runs in turns: it applies all queued requests, stores the
//! group once if it has changed, and only then replies. After any failure it discards its state and ends, so the
//! next request starts from the stored record.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use warren_kafka::ErrorCode;

use crate::Coordinator;
use crate::group::{Answer, Group, Ticket};
use crate::limits::MAX_MEMBERS;
use crate::ports::Term;
use crate::records::Records;

/// The resolution of a group's timeouts.
const TICK: Duration = Duration::from_millis(500);
/// The most queued requests of a group.
const MAILBOX: usize = 4 * MAX_MEMBERS;
/// The most tasks of a virtual host beyond its limit of groups.
const MAX_UNRECORDED: usize = 10_000;

/// The mailboxes of the running tasks, by virtual host and group ID.
pub(crate) type Mailboxes = Mutex<HashMap<String, HashMap<String, mpsc::Sender<Job>>>>;

/// Applies a request, and returns the function that replies once the turn's outcome is known.
pub(crate) type Job = Box<dyn FnOnce(&mut Active) -> Reply + Send>;
type Reply = Box<dyn FnOnce(Result<(), ErrorCode>) + Send>;
type Waiter = oneshot::Sender<Result<Answer, ErrorCode>>;

/// A group in the memory of its coordinator.
#[derive(Default)]
pub(crate) struct Active {
    pub(crate) group: Group,
    /// The time of the turn.
    pub(crate) now: u64,
    /// The version of the group's record, if it has one.
    pub(crate) version: Option<u64>,
    /// Set by a request whose reply requires proof that no successor has changed the group.
    pub(crate) needs_proof: bool,
    /// Set by a request that deletes the empty group.
    pub(crate) is_deleted: bool,
    waiters: HashMap<Ticket, Waiter>,
    last_ticket: Ticket,
}

impl Active {
    /// Enters a request at one of a classic group's barriers.
    pub(crate) fn wait(
        &mut self,
        enter: impl FnOnce(&mut Group, Ticket, u64) -> Result<(), ErrorCode>,
    ) -> Result<oneshot::Receiver<Result<Answer, ErrorCode>>, ErrorCode> {
        self.last_ticket += 1;
        enter(&mut self.group, self.last_ticket, self.now)?;
        let (waiter, answer) = oneshot::channel();
        self.waiters.insert(self.last_ticket, waiter);
        Ok(answer)
    }

    async fn store(
        &mut self,
        coordinator: &Coordinator,
        vhost: &str,
        records: Records<'_>,
        id: &str,
    ) -> Result<(), ErrorCode> {
        let is_dirty = self.group.take_dirty();
        let needs_proof = std::mem::take(&mut self.needs_proof);
        let is_deleted = std::mem::take(&mut self.is_deleted) && self.group.is_empty();
        let is_current = if let Some(version) = self.version.take_if(|_| is_deleted) {
            records.delete::<Group>(id, version).await?
        } else if is_dirty {
            if self.version.is_none() {
                coordinator.make_room::<Group>(vhost, records, id).await?;
            }
            self.version = records.write(id, self.version, &self.group).await?;
            self.version.is_some()
        } else {
            !needs_proof || records.version::<Group>(id).await? == self.version
        };
        if is_current { Ok(()) } else { Err(ErrorCode::NOT_COORDINATOR) }
    }
}

impl Coordinator {
    /// Applies a request to a group, and returns its result once the group's state is durable.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        vhost: &str,
        id: &str,
        request: impl FnOnce(&mut Active) -> Result<T, ErrorCode> + Send + 'static,
    ) -> Result<T, ErrorCode> {
        let (reply, result) = oneshot::channel();
        let job: Job = Box::new(move |active| {
            let result = request(active);
            Box::new(move |outcome| _ = reply.send(outcome.and(result)))
        });
        self.activate(vhost, id, Some(job))?;
        result.await.unwrap_or(Err(ErrorCode::NOT_COORDINATOR))
    }

    /// Starts the group's task unless it runs, and queues the job.
    pub(crate) fn activate(&self, vhost: &str, id: &str, job: Option<Job>) -> Result<(), ErrorCode> {
        let term = self.cluster.term(vhost).ok_or(ErrorCode::NOT_COORDINATOR)?;
        let mut active = self.active.lock();
        let groups = active.entry(vhost.to_owned()).or_default();
        // Groups without a record have a task too, while a client is about to join.
        if groups.len() >= self.limits.max_groups + MAX_UNRECORDED && !groups.contains_key(id) {
            return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
        }
        let mailbox = groups.entry(id.to_owned()).or_insert_with(|| {
            let (mailbox, jobs) = mpsc::channel(MAILBOX);
            warren_tasks::spawn("kafka-group", self.clone().serve(vhost.to_owned(), id.to_owned(), term, jobs));
            mailbox
        });
        job.map_or(Ok(()), |job| mailbox.try_send(job)).map_err(|error| match error {
            TrySendError::Full(_) => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
            TrySendError::Closed(_) => ErrorCode::NOT_COORDINATOR,
        })
    }

    async fn serve(self, vhost: String, id: String, term: Term, mut jobs: mpsc::Receiver<Job>) {
        let mut active = Active::default();
        if let Err(error) = self.run_turns((&vhost, &id), term, &mut active, &mut jobs).await {
            tracing::debug!(vhost, group = id, ?error, "stopped coordinating a Kafka group");
            self.deactivate(&vhost, &id, || true);
            active.waiters.into_values().for_each(|waiter| _ = waiter.send(Err(error)));
        }
    }

    async fn run_turns(
        &self,
        (vhost, id): (&str, &str),
        term: Term,
        active: &mut Active,
        jobs: &mut mpsc::Receiver<Job>,
    ) -> Result<(), ErrorCode> {
        let records = Records { cluster: &*self.cluster, stream: term.stream };
        if let Some(stored) = records.read::<Group>(id).await? {
            active.group = stored.state;
            active.version = Some(stored.version);
            active.group.resume(self.uptime());
        }
        let mut batch = Vec::new();
        while !(active.group.is_idle() && self.deactivate(vhost, id, || jobs.is_empty())) {
            _ = timeout(TICK, jobs.recv_many(&mut batch, MAILBOX)).await;
            if self.cluster.term(vhost) != Some(term) {
                return Err(ErrorCode::NOT_COORDINATOR);
            }
            active.now = self.uptime();
            let replies: Vec<Reply> = batch.drain(..).map(|job| job(active)).collect();
            active.group.tick(active.now);
            let outcome = active.store(self, vhost, records, id).await;
            replies.into_iter().for_each(|reply| reply(outcome));
            outcome?;
            for (ticket, answer) in active.group.take_answers() {
                if let Some(waiter) = active.waiters.remove(&ticket) {
                    _ = waiter.send(answer);
                }
            }
        }
        Ok(())
    }

    /// Removes a group's mailbox if the condition holds. No job can arrive between the check and the removal.
    fn deactivate(&self, vhost: &str, id: &str, condition: impl FnOnce() -> bool) -> bool {
        let mut active = self.active.lock();
        let holds = condition();
        if let Some(groups) = active.get_mut(vhost).filter(|_| holds) {
            groups.remove(id);
            if groups.is_empty() {
                active.remove(vhost);
            }
        }
        holds
    }
}
