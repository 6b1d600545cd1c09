//! Keeps a record of a drill in its cluster's directory while the drill runs. The management page of
//! every node shows it.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use warren_http_client::model::DRILLS;
use warren_http_client::model::{DrillRecord, DrillRun, Mark, Watch};
use warren_types::WallTime;

use super::{DrillError, Plan, Report};

/// How many records are kept.
const MAX_RECORDS: usize = 20;

/// The record of one drill.
#[derive(Debug)]
pub struct Journal {
    file: PathBuf,
    record: Mutex<DrillRecord>,
}

fn now() -> WallTime {
    WallTime::EPOCH.plus(UNIX_EPOCH.elapsed().unwrap_or_default())
}

impl Journal {
    /// Begins a record in the directory of a cluster, and removes old ones.
    ///
    /// # Errors
    /// The record cannot be written.
    pub fn begin(cluster: &Path, plan: &Plan) -> std::io::Result<Self> {
        let directory = cluster.join(DRILLS);
        std::fs::create_dir_all(&directory)?;
        let mut known: Vec<PathBuf> =
            std::fs::read_dir(&directory)?.map(|file| Ok(file?.path())).collect::<std::io::Result<_>>()?;
        known.retain(|file| file.extension().is_some_and(|extension| extension == "json"));
        known.sort();
        for old in known.iter().rev().skip(MAX_RECORDS - 1) {
            std::fs::remove_file(old)?;
        }
        let id = now().as_millis();
        let run = DrillRun {
            id,
            drill: plan.name.clone(),
            about: plan.about.clone(),
            state: "running".to_owned(),
            process: std::process::id(),
        };
        let record = Mutex::new(DrillRecord { run, ..DrillRecord::default() });
        let journal = Self { file: directory.join(format!("{id}.json")), record };
        journal.write()?;
        Ok(journal)
    }

    /// Records the current step.
    pub fn log(&self, text: &str) {
        self.change(|record| record.told.push(Mark { at: now().as_millis(), what: text.to_owned() }));
    }

    /// Records the counters so far. The last sample was taken just now.
    pub(super) fn record_samples(&self, watch: Watch) {
        self.change(|record| {
            let watched = watch.moments.last().map_or(Duration::ZERO, |moment| Duration::from_millis(moment.at));
            record.since = now().minus(watched).as_millis();
            record.watch = watch;
        });
    }

    /// Records the report, or why the drill ended early.
    pub fn end(&self, found: &Result<Report, DrillError>) {
        self.change(|record| match found {
            Ok(report) => {
                record.run.state = if report.passed { "passed" } else { "failed" }.to_owned();
                record.watch = report.watch.clone();
                // Text and numbers can always be written as JSON.
                record.report = serde_json::to_value(report).unwrap_or_default();
            }
            Err(error) => {
                record.run.state = "ended".to_owned();
                record.error = Some(error.to_string());
            }
        });
    }

    fn change(&self, change: impl FnOnce(&mut DrillRecord)) {
        change(&mut self.record.lock());
        // The drill matters more than its record, which is written again soon.
        let _ = self.write();
    }

    /// Replaces the file atomically, because nodes read it while the drill runs.
    fn write(&self) -> std::io::Result<()> {
        let record = self.record.lock();
        let new = self.file.with_extension("new");
        std::fs::write(&new, serde_json::to_vec(&*record)?)?;
        std::fs::rename(new, &self.file)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_http_client::model::Moment;

    use super::*;

    #[test]
    fn progress_is_recorded_and_old_records_are_removed() {
        let cluster = tempfile::tempdir().unwrap();
        let directory = cluster.path().join(DRILLS);
        std::fs::create_dir(&directory).unwrap();
        for old in 100..100 + MAX_RECORDS {
            std::fs::write(directory.join(format!("{old}.json")), "{}").unwrap();
        }
        let plan = Plan::catalogue().unwrap().remove(0);
        let journal = Journal::begin(cluster.path(), &plan).unwrap();
        assert_eq!(std::fs::read_dir(&directory).unwrap().count(), MAX_RECORDS);
        assert!(!directory.join("100.json").exists() && directory.join("101.json").exists());
        let read = || serde_json::from_slice::<DrillRecord>(&std::fs::read(&journal.file).unwrap()).unwrap();
        assert_eq!((read().run.state.as_str(), read().run.drill), ("running", plan.name.clone()));
        journal.log("kill -9 a");
        let moments = vec![Moment { at: 50, confirmed: 7, delivered: 6 }];
        journal.record_samples(Watch { moments: moments.clone(), marks: Vec::new() });
        assert_eq!((read().told[0].what.as_str(), read().watch.moments), ("kill -9 a", moments));
        journal.end(&Ok(Report { passed: true, confirmed: 7, ..Report::default() }));
        assert_eq!((read().run.state.as_str(), &read().report["confirmed"]), ("passed", &7.into()));
        journal.end(&Err(DrillError::Interrupted));
        assert_eq!((read().run.state.as_str(), read().error), ("ended", Some("interrupted".to_owned())));
    }
}
