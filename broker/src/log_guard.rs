//! Protects an output of the log from clients. Each event is one line, and each log statement has a limited rate.

use std::collections::HashMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::{Level, Metadata, warn};
use tracing_subscriber::fmt::MakeWriter;
use warren_config::LogFormat;

use crate::text;

/// A statement's lines are dropped once it has written this many bytes in one [`PERIOD`].
const MAX_BYTES: usize = 64 << 10;
const PERIOD: Duration = Duration::from_secs(10);
/// This module warns in every gossip round about a node of another cluster, such as a former member after its reset.
const GOSSIP: &str = "chitchat";
/// The interval at which each of these warnings is repeated.
const GOSSIP_INTERVAL: Duration = Duration::from_secs(600);

/// The output of each log statement in the current period.
#[derive(Clone, Default)]
pub(crate) struct Usage {
    statements: Arc<Mutex<HashMap<Identifier, Statement>>>,
    /// When each statement of [`GOSSIP`] last wrote a line.
    gossip: Arc<Mutex<HashMap<Identifier, Instant>>>,
}

struct Statement {
    module: String,
    bytes: usize,
    dropped: u64,
}

impl Usage {
    fn admit(&self, statement: &Identifier, module: &str, bytes: usize) -> bool {
        if module == GOSSIP {
            let mut last = self.gossip.lock();
            let is_due = last.get(statement).is_none_or(|at| at.elapsed() >= GOSSIP_INTERVAL);
            last.extend(is_due.then(|| (statement.clone(), Instant::now())));
            return is_due;
        }
        let mut all = self.statements.lock();
        let new = || Statement { module: module.to_owned(), bytes: 0, dropped: 0 };
        let used = all.entry(statement.clone()).or_insert_with(new);
        let has_room = used.bytes < MAX_BYTES;
        if has_room {
            used.bytes += bytes;
        } else {
            used.dropped += 1;
        }
        has_room
    }

    /// Ends the period, and returns the statements that have dropped lines in it.
    fn reset(&self) -> impl Iterator<Item = (Identifier, Statement)> + use<> {
        std::mem::take(&mut *self.statements.lock()).into_iter().filter(|(_, used)| used.dropped > 0)
    }
}

/// Starts the thread that ends each period of these outputs, and logs the number of dropped lines.
pub(crate) fn report_dropped(outputs: Vec<Usage>) -> io::Result<()> {
    let run = move || {
        loop {
            std::thread::sleep(PERIOD);
            warren_tasks::injection::point("log-limit");
            let statements: HashMap<_, _> = outputs.iter().flat_map(Usage::reset).collect();
            for Statement { module, dropped, .. } in statements.into_values() {
                warn!(module, dropped, "dropped log lines above the rate limit");
            }
        }
    };
    warren_tasks::spawn_thread("log-limit", run).map(drop)
}

/// An output of the log.
pub(crate) struct Guarded<M> {
    pub(crate) output: M,
    pub(crate) format: LogFormat,
    pub(crate) usage: Usage,
}

/// The writer of one event, which the logger passes to it in one piece.
pub(crate) struct Line<'a, M> {
    guarded: &'a Guarded<M>,
    /// The statement and its module, unless it is exempt from the limit.
    limited: Option<(Identifier, String)>,
}

impl<'a, M: MakeWriter<'a> + 'a> MakeWriter<'a> for Guarded<M> {
    type Writer = Line<'a, M>;

    fn make_writer(&'a self) -> Line<'a, M> {
        Line { guarded: self, limited: None }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Line<'a, M> {
        // Debugging needs every line, and a flood must not hide an audit entry.
        let is_limited = *event.level() <= Level::INFO && event.target() != "audit";
        Line { guarded: self, limited: is_limited.then(|| (event.callsite(), event.target().to_owned())) }
    }
}

impl<'a, M: MakeWriter<'a>> Write for Line<'a, M> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let Guarded { output, format, usage } = self.guarded;
        if self.limited.as_ref().is_none_or(|(statement, module)| usage.admit(statement, module, event.len())) {
            match format {
                LogFormat::Json => output.make_writer().write_all(event)?,
                LogFormat::Text => {
                    let line = format!("{}\n", text::line(String::from_utf8_lossy(event).trim_end_matches('\n')));
                    output.make_writer().write_all(line.as_bytes())?;
                }
            }
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tracing::info;

    use super::*;

    #[test]
    fn a_flood_neither_forges_nor_hides_lines() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let usage = Usage::default();
        let output = Guarded { output: file.reopen().unwrap(), format: LogFormat::Text, usage: usage.clone() };
        let _logging = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(output).finish());
        let flood = |lines| (0..lines).for_each(|_| warn!(name = %"x\nINFO audit: forged", "rejected"));
        flood(10_000);
        (0..2_000).for_each(|_| info!(target: "audit", "genuine"));
        info!("other");
        let dropped: u64 = usage.reset().map(|(_, used)| used.dropped).sum();
        flood(1);

        let log = std::fs::read_to_string(file.path()).unwrap();
        let count = |text: &str| log.lines().filter(|line| line.contains(text)).count() as u64;
        assert_eq!((count(r"x\nINFO audit: forged") + dropped, count("genuine"), count("other")), (10_001, 2_000, 1));
        assert!(dropped > 9_000 && !log.contains("\nINFO audit: forged"), "{dropped}");
    }
}
