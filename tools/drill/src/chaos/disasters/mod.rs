//! Runs whose faults lose confirmed messages, so that only the archive has them.
//!
//! The drill changes the `queues` one request at a time, so their `history` determines their contents at past times.
//! Each of the `steps` is followed by `restores` to such times. Those in `buckets` must leave the queues intact.

mod buckets;
mod history;
mod queues;
mod restores;
mod steps;

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde::de::IgnoredAny;
use serde_json::json;
use warren_amqp_client::{ClientError, Uri};
use warren_http_client::model::{ArchiveView, QueueRow};
use warren_types::WallTime;

use self::history::{Change, History, TOLERANCE};
use self::queues::{Queue, Removal};
use super::Chaos;
use super::archive::Archive;
use super::ledger::now;
use super::run::Run;
use super::site::Site;
use crate::{DrillError, FaultError};

const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_BATCH: u64 = 6;

struct Disasters<'a, 'run> {
    chaos: &'a Chaos,
    run: &'a mut Run<'run>,
    /// The empty node that receives the restores.
    target: Site,
    /// In the order of [`Queue::ALL`].
    histories: [History; Queue::ALL.len()],
    next_message: u64,
    /// The last restorable point.
    point: WallTime,
    random: StdRng,
}

/// Executes the whole schedule and all checks.
pub(super) fn execute(run: &mut Run<'_>) -> Result<(), DrillError> {
    if let Some(archive) = &run.archive {
        archive.require_checksums();
    }
    let settings: Vec<_> = run.archive.iter().flat_map(Archive::settings).collect();
    let mut disasters = Disasters {
        chaos: run.chaos,
        target: run.chaos.restore_target([], &settings)?,
        histories: Default::default(),
        next_message: 0,
        point: WallTime::EPOCH,
        random: StdRng::seed_from_u64(run.schedule.seed.into()),
        run,
    };
    disasters.provision()?;
    disasters.take_steps()
}

impl Site {
    fn uri(&self, index: usize) -> Uri {
        Uri::guest(&self.responsive(index).config.amqp.listen.to_string())
    }

    fn row(&self, queue: Queue) -> Result<QueueRow, String> {
        let rows: Vec<QueueRow> = self.client(0).get("/api/queues", &[]).map_err(|error| error.to_string())?;
        rows.into_iter().find(|row| row.name == queue.name()).ok_or_else(|| format!("no {}", queue.name()))
    }

    fn archive_view(&self, index: usize) -> Result<ArchiveView, String> {
        self.client(index).get("/api/archive", &[]).map_err(|error| error.to_string())
    }
}

impl Chaos {
    fn perform<T>(&self, operation: impl Future<Output = Result<T, ClientError>>) -> Result<T, String> {
        let result = self.runtime.block_on(async { tokio::time::timeout(OPERATION_TIMEOUT, operation).await });
        result.map_err(|_| "the client timed out".to_owned())?.map_err(|error| error.to_string())
    }

    /// Appends the message `end`, and returns all messages before it. None is removed.
    ///
    /// Each delivery has its own timeout, so that a long backlog on a busy machine does not count as a stall.
    fn read(&self, queue: Queue, uri: &Uri, end: u64) -> Result<Vec<u64>, String> {
        self.perform(queue.publish(uri, end..end + 1))?;
        let mut client = self.perform(queue.subscribe(uri))?;
        let mut numbers = Vec::new();
        loop {
            match self.perform(queue.next_number(&mut client)) {
                Ok(number) if number == end => break,
                Ok(number) => numbers.push(number),
                Err(problem) => return Err(format!("{problem} after {} messages", numbers.len())),
            }
        }
        self.perform(client.close())?;
        Ok(numbers)
    }
}

impl Disasters<'_, '_> {
    fn site(&mut self) -> &mut Site {
        &mut self.run.sites[0]
    }

    fn provision(&mut self) -> Result<(), DrillError> {
        let site = &mut self.run.sites[0];
        site.had_faulty_disk = true;
        let path = site.directory().join("policies.toml");
        let policies = Queue::ALL.map(|queue| queue.policy(&site.names())).concat();
        std::fs::write(&path, policies).map_err(FaultError::file(&path))?;
        self.chaos.await_value("the policies", || site.run(&["policy", "apply", &path.to_string_lossy()]))?;
        for queue in Queue::ALL {
            let definition = json!({"durable": true, "arguments": queue.arguments()});
            self.chaos.await_value("the queues", || {
                site.client(0).put::<IgnoredAny>(&queue.path(), &definition).map_err(|error| error.to_string())
            })?;
        }
        self.repair()?;
        self.advance()
    }

    fn take_steps(&mut self) -> Result<(), DrillError> {
        let begin = Instant::now();
        let schedule = self.run.schedule;
        for step in &schedule.step {
            self.run.executed += 1;
            (self.chaos.say)(&format!("{:6.1} s  {}", begin.elapsed().as_secs_f64(), step.action));
            if let Some(reason) = self.run.obstacle(step) {
                self.run.skipped.insert(step.action.to_string(), reason);
                continue;
            }
            self.advance()?;
            // The fault strikes while these changes may still await their upload.
            self.change(&Queue::ALL)?;
            self.chaos.pause(step.pause())?;
            self.inflict(step)?;
            let last_point = self.point;
            self.repair()?;
            self.advance()?;
            // The changes that the fault has undone are the most likely to be hidden.
            self.restore_random_times(last_point.minus(TOLERANCE)..=last_point)?;
            self.restore_random_times(WallTime::EPOCH..=self.point)?;
            self.run.check_safety()?;
            self.target.check_logs()?;
            self.run.applied += 1;
        }
        Ok(())
    }

    /// Changes all queues, and waits until that is restorable.
    fn advance(&mut self) -> Result<(), DrillError> {
        self.change(&Queue::ALL)?;
        self.await_point()
    }

    /// Removes and publishes a few messages in each queue.
    fn change(&mut self, queues: &[Queue]) -> Result<(), DrillError> {
        for &queue in queues {
            let length = self.learn(queue)?;
            let removal = match self.random.random_range(0..30) {
                _ if queue == Queue::Stream => None,
                0 => Some(Removal::Purge),
                count @ 1..10 if usize::from(count) <= length => Some(Removal::Consume(count)),
                _ => None,
            };
            self.apply(queue, removal);
        }
        Ok(())
    }

    /// Performs the removal, and publishes a batch.
    fn apply(&mut self, queue: Queue, removal: Option<Removal>) {
        let published = self.next_message..self.next_message + self.random.random_range(1..=MAX_BATCH);
        self.next_message = published.end;
        let uri = self.run.sites[0].uri(self.random.random_range(0..60));
        let start = now();
        let result = self.chaos.perform(async {
            if let Some(removal) = removal {
                queue.remove(&uri, removal).await?;
            }
            queue.publish(&uri, published.clone()).await
        });
        let during = start..now();
        let removed = match removal {
            Some(Removal::Consume(count)) => count.into(),
            Some(Removal::Purge) => self.histories[queue as usize].messages().map_or(0, |messages| messages.len()),
            None => 0,
        };
        match result {
            Ok(()) => {
                self.run.confirmed_by_steps += published.clone().count();
                self.histories[queue as usize].record(Change { during, removed, published });
            }
            Err(error) => {
                (self.chaos.say)(&format!("          a change of {} has an unknown outcome: {error}", queue.name()));
                self.histories[queue as usize].interrupt(during);
            }
        }
    }

    /// Reads a queue if its contents are unknown, and returns its length.
    fn learn(&mut self, queue: Queue) -> Result<usize, DrillError> {
        let history = &mut self.histories[queue as usize];
        if let Some(messages) = history.messages() {
            return Ok(messages.len());
        }
        let site = &self.run.sites[0];
        self.chaos.await_value(&format!("the contents of {}", queue.name()), || {
            let end = self.next_message;
            self.next_message += 1;
            let mut messages = self.chaos.read(queue, &site.uri(0), end)?;
            messages.push(end);
            let length = messages.len();
            history.resume(site.archive_view(0)?.cluster, messages, now());
            Ok(length)
        })
    }

    /// Declares the contents of all queues unknown from this time on.
    fn interrupt(&mut self, since: WallTime) {
        for history in &mut self.histories {
            history.interrupt(since..now());
        }
    }
}
