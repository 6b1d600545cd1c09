//! Decides when the log file is rotated, and keeps its archives.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use chrono::{DateTime, Datelike, Local, NaiveDate, NaiveDateTime};
use flate2::Compression;
use flate2::write::GzEncoder;
use warren_config::{LogConfig, RotationDays, RotationSchedule};

/// The rotation of one log file.
pub(crate) struct Rotation {
    /// In bytes; 0 means no limit.
    max_size: u64,
    schedule: Option<RotationSchedule>,
    archives: u16,
    compresses: bool,
    /// The local time from which the open file is rotated.
    due: Option<NaiveDateTime>,
    /// Compresses the newest archive, so that the threads that log do not wait for it.
    compression: Option<JoinHandle<()>>,
}

impl Rotation {
    pub(crate) fn of(config: &LogConfig) -> Self {
        let max_size = config.rotate_size.get();
        let schedule = config.rotate_date.clone();
        Self {
            max_size,
            schedule,
            archives: config.rotate_count,
            compresses: config.rotate_compress,
            due: None,
            compression: None,
        }
    }

    /// Schedules the rotation of a file that was just opened. A time that has passed since its last line counts too.
    pub(crate) fn schedule(&mut self, file: &fs::Metadata) {
        let written = file.modified().ok().filter(|_| file.len() > 0).map_or_else(Local::now, DateTime::from);
        self.due = self.schedule.as_ref().and_then(|schedule| next(schedule, written.naive_local()));
    }

    /// Whether a file with this many bytes is to be rotated. A running compression postpones that.
    pub(crate) fn is_due(&self, size: u64) -> bool {
        let is_due =
            self.max_size > 0 && size >= self.max_size || self.due.is_some_and(|due| due <= Local::now().naive_local());
        is_due && self.compression.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Renames the file to `FILE.0`, after renaming each older archive to the next number.
    pub(crate) fn rotate(&mut self, path: &Path) -> io::Result<()> {
        let Some(oldest) = self.archives.checked_sub(1) else { return fs::remove_file(path) };
        // An archive is uncompressed if the option was off, or if the node stopped during the compression.
        let forms = |number: u16| [format!("{number}"), format!("{number}.gz")].map(|it| path.with_added_extension(it));
        forms(oldest).into_iter().filter(|archive| archive.exists()).try_for_each(fs::remove_file)?;
        // Only the archives before the first unused number have to move, however high the count is.
        let unused = (0..oldest).find(|number| !forms(*number).iter().any(|archive| archive.exists()));
        for number in (0..unused.unwrap_or(oldest)).rev() {
            let mut moves = forms(number).into_iter().zip(forms(number + 1)).filter(|(from, _)| from.exists());
            moves.try_for_each(|(from, to)| fs::rename(from, to))?;
        }
        let [plain, compressed] = forms(0);
        fs::rename(path, &plain)?;
        if self.compresses {
            let compress = move || {
                if let Err(error) = compress(&plain, compressed) {
                    tracing::warn!(file = %plain.display(), %error, "cannot compress the rotated log");
                }
            };
            // Without a thread, the archive stays uncompressed.
            self.compression = warren_tasks::spawn_thread("log-gzip", compress).ok();
        }
        Ok(())
    }
}

/// Replaces a file by a compressed copy. The original is removed only when the copy is on disk.
fn compress(plain: &Path, compressed: PathBuf) -> io::Result<()> {
    let partial = compressed.with_added_extension("tmp");
    let write = || {
        let file = File::options().write(true).create(true).truncate(true).mode(0o640).open(&partial)?;
        let mut encoder = GzEncoder::new(file, Compression::default());
        io::copy(&mut File::open(plain)?, &mut encoder)?;
        encoder.finish()?.sync_all()
    };
    write().inspect_err(|_| drop(fs::remove_file(&partial)))?;
    fs::rename(partial, compressed)?;
    fs::remove_file(plain)
}

/// The first time of a schedule that is later than `after`.
fn next(schedule: &RotationSchedule, after: NaiveDateTime) -> Option<NaiveDateTime> {
    let is_scheduled = |date: &NaiveDate| match schedule.days {
        RotationDays::All => true,
        RotationDays::OfWeek(day) => date.weekday().num_days_from_sunday() == day,
        RotationDays::OfMonth(day) => date.day() == day.min(date.num_days_in_month().into()),
    };
    let times = |date: NaiveDate| {
        let hours = schedule.hour.map_or(0..=23, |hour| hour..=hour);
        hours.filter_map(move |hour| date.and_hms_opt(hour, schedule.minute, 0))
    };
    after.date().iter_days().filter(is_scheduled).flat_map(times).find(|time| *time > after)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_next_time_is_later_and_fits_short_months() {
        // A Wednesday.
        let after = "2024-02-14T06:00:00".parse().unwrap();
        for (schedule, expected) in [
            ("$D6", "2024-02-15T06:00:00"),
            ("$D7", "2024-02-14T07:00:00"),
            ("$H30", "2024-02-14T06:30:00"),
            ("$W0D23", "2024-02-18T23:00:00"),
            ("$W3", "2024-02-21T00:00:00"),
            ("$M1D6", "2024-03-01T06:00:00"),
            ("$ML", "2024-02-29T00:00:00"),
        ] {
            assert_eq!(next(&schedule.parse().unwrap(), after), expected.parse().ok(), "{schedule}");
        }
    }
}
