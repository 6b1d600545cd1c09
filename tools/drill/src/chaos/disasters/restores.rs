//! Restores past times into an empty node, and compares the result with the history.

use std::ops::RangeInclusive;
use std::time::Duration;

use chrono::DateTime;
use serde::de::IgnoredAny;
use warren_types::{WallTime, plural};

use super::Disasters;
use super::history::{Expectation, RESOLUTION, TOLERANCE};
use super::queues::Queue;
use crate::chaos::archive::rfc3339;
use crate::chaos::ledger::now;
use crate::{DrillError, Evidence};

/// The number of the message that the drill appends to a restored queue.
const END: u64 = u64::MAX - 1;

impl Disasters<'_, '_> {
    /// The start of the restore window at this time.
    pub(super) fn window_start(&self, time: WallTime) -> WallTime {
        let window = self.run.sites[0].node(0).config.archive.restore_window.get();
        time.plus(TOLERANCE).minus(window)
    }

    /// Waits until the restorable point has reached the present, and is not in the future.
    pub(super) fn await_point(&mut self) -> Result<(), DrillError> {
        let goal = now().plus(TOLERANCE);
        self.point = self.chaos.await_value("the restorable point", || {
            let view = self.run.sites[0].archive_view(0)?;
            let point = view.restorable_at.as_ref().and_then(|text| DateTime::parse_from_rfc3339(text).ok());
            let point = point.map(|point| WallTime::from_millis(point.timestamp_millis().cast_unsigned()));
            let current = point.filter(|point| (goal..now().plus(TOLERANCE)).contains(point));
            current.ok_or_else(|| format!("it should have just passed {}: {view:?}", rfc3339(goal)))
        })?;
        for history in &mut self.histories {
            history.promise(self.point);
        }
        Ok(())
    }

    /// Restores each queue to one of these times that is within the restore window.
    pub(super) fn restore_random_times(&mut self, times: RangeInclusive<WallTime>) -> Result<(), DrillError> {
        for queue in Queue::ALL {
            let window = self.window_start(now()).max(*times.start())..times.end().plus(RESOLUTION);
            let Some(expected) = self.histories[queue as usize].choose(&window, &mut self.random) else { continue };
            match self.restore(queue, &expected)? {
                Ok(()) => {}
                Err(error) if expected.is_promised && expected.time > self.window_start(now()) => {
                    return Err(DrillError::Violation(format!(
                        "a time that was reported as restorable is not: {error}"
                    )));
                }
                Err(_) => self.record_restore(queue, &expected, "it fails, and the time was not promised".to_owned()),
            }
        }
        Ok(())
    }

    /// Waits until a queue's present contents can be restored, whatever the state of other queues.
    pub(super) fn restore_present(&mut self, queue: Queue) -> Result<(), DrillError> {
        const RETRY_DELAY: Duration = Duration::from_secs(1);
        let chaos = self.chaos;
        self.learn(queue)?;
        let expected = chaos.await_value("a time with known contents", || {
            self.histories[queue as usize].expect(now()).ok_or_else(|| "a change is too recent".to_owned())
        })?;
        chaos.eventually("a healthy queue to be restorable", || {
            chaos.pause(RETRY_DELAY)?;
            self.restore(queue, &expected)
        })
    }

    /// The inner error is the output of a failed restore. A successful one with other contents is a violation.
    fn restore(&mut self, queue: Queue, expected: &Expectation) -> Result<Result<(), String>, DrillError> {
        match self.target.client(0).delete::<IgnoredAny>(&queue.path(), &[]) {
            Err(error) if error.status() != Some(404) => return Err(DrillError::Cluster(error.into())),
            _ => {}
        }
        // Operators copy times from Warren's output.
        let time = rfc3339(expected.time).replace('T', " ").replace('Z', " UTC");
        let command = ["restore", "--at", &time, "--from-cluster", &expected.cluster, "--queue", queue.name()];
        if let Err(output) = self.target.run(&command) {
            return Ok(Err(output));
        }
        let violation =
            |problem| DrillError::Violation(format!("warren {} succeeded, but {problem}", command.join(" ")));
        let restored = self.chaos.read(queue, &self.target.uri(0), END).map_err(violation)?;
        if restored != expected.messages {
            return Err(violation(difference(&expected.messages, &restored)));
        }
        self.record_restore(queue, expected, format!("exactly the {} of that time", plural(restored.len(), "message")));
        Ok(Ok(()))
    }

    fn record_restore(&mut self, queue: Queue, expected: &Expectation, observed: String) {
        let fault = format!("restore {} to {}", queue.name(), rfc3339(expected.time));
        self.site().record(Evidence { fault, observed });
    }
}

pub(super) fn difference(expected: &[u64], restored: &[u64]) -> String {
    let missing: Vec<_> = expected.iter().filter(|number| !restored.contains(number)).collect();
    let extra: Vec<_> = restored.iter().filter(|number| !expected.contains(number)).collect();
    if missing.is_empty() && extra.is_empty() {
        return format!("messages are repeated or out of order: {restored:?}");
    }
    format!("the queue should have {}; missing: {missing:?}, extra: {extra:?}", plural(expected.len(), "message"))
}
