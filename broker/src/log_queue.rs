//! Decouples the node from the reader of its log. A full pipe, socket or terminal blocks its writer, so a
//! thread writes to it from a bounded queue. Regular files are written directly, and lose no line in a crash.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// Lines are dropped while a queue holds this many bytes.
const MAX_BYTES: usize = 1 << 20;
/// How long the process waits for its log's readers before it exits or restarts.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

static QUEUES: Mutex<Vec<Arc<LogQueue>>> = Mutex::new(Vec::new());
static STDERR: OnceLock<Arc<LogQueue>> = OnceLock::new();

/// An output that never blocks. Each write is queued or dropped as a whole.
#[derive(Default)]
pub(crate) struct LogQueue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    /// The size of `lines`, and of the line that is being written.
    bytes: usize,
    dropped: u64,
}

impl LogQueue {
    /// Starts the thread that writes to `output`.
    pub(crate) fn start(output: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let source = Arc::clone(&queue);
        warren_tasks::spawn_thread("log-writer", move || source.drain(output))?;
        QUEUES.lock().push(Arc::clone(&queue));
        Ok(queue)
    }

    /// A queue for a standard stream, unless that is a regular file.
    pub(crate) fn for_stream(stream: impl AsFd) -> io::Result<Option<Arc<Self>>> {
        // With its own descriptor, a blocked thread does not hold the standard library's lock on the stream.
        let file = File::from(stream.as_fd().try_clone_to_owned()?);
        if file.metadata()?.is_file() { Ok(None) } else { Self::start(file).map(Some) }
    }

    /// Adds a line, unless the queue is full.
    pub(crate) fn push(&self, line: &[u8]) {
        let mut state = self.state.lock();
        if state.bytes >= MAX_BYTES {
            state.dropped += 1;
            return;
        }
        state.bytes += line.len();
        state.lines.push_back(line.to_vec());
        self.changed.notify_all();
    }

    fn drain(&self, mut output: impl Write) {
        loop {
            let line = self.next_line();
            // A failure of the log has no place to be reported.
            let _ = output.write_all(&line);
            let mut state = self.state.lock();
            state.bytes -= line.len();
            // The report itself needs room.
            let dropped = if state.bytes < MAX_BYTES / 2 { std::mem::take(&mut state.dropped) } else { 0 };
            drop(state);
            self.changed.notify_all();
            if dropped > 0 {
                tracing::warn!(dropped, "dropped log lines while the log's reader was blocked");
            }
        }
    }

    fn next_line(&self) -> Vec<u8> {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| state.lines.is_empty());
        state.lines.pop_front().unwrap_or_default()
    }
}

impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Gives standard error a queue if it can block, and prints panics through that.
pub(crate) fn guard_stderr() -> io::Result<()> {
    if STDERR.get().is_some() {
        return Ok(());
    }
    let Some(queue) = LogQueue::for_stream(io::stderr())? else { return Ok(()) };
    let queue = STDERR.get_or_init(|| queue);
    std::panic::set_hook(Box::new(move |panic| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("<unnamed>");
        queue.push(format!("thread '{name}' {panic}\n").as_bytes());
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            queue.push(backtrace.to_string().as_bytes());
        }
        // The process ends with this thread.
        if name == "main" {
            flush();
        }
    }));
    Ok(())
}

/// The queue of standard error, if it has one.
pub(crate) fn stderr() -> Option<Arc<LogQueue>> {
    STDERR.get().cloned()
}

/// Waits until all lines are written, for at most [`FLUSH_TIMEOUT`].
pub(crate) fn flush() {
    let deadline = Instant::now() + FLUSH_TIMEOUT;
    let queues = QUEUES.lock().clone();
    for queue in queues {
        queue.changed.wait_while_until(&mut queue.state.lock(), |state| state.bytes > 0, deadline);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn a_blocked_reader_loses_only_whole_lines_beyond_the_limit() {
        const LINES: u64 = 5_000;
        let (reader, writer) = io::pipe().unwrap();
        let queue = LogQueue::start(writer).unwrap();
        (0..LINES).for_each(|number| queue.push(format!("{number:01023}\n").as_bytes()));
        let kept = LINES - queue.state.lock().dropped;
        assert!((1_024..2_100).contains(&kept), "{kept}");

        let mut numbers = BufReader::new(reader).lines().map(|line| line.unwrap().parse::<u64>().unwrap());
        assert!(numbers.by_ref().take(kept as usize).is_sorted());
        queue.push(format!("{LINES}\n").as_bytes());
        assert_eq!(numbers.next(), Some(LINES));
    }
}
