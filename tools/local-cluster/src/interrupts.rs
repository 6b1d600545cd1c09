//! SIGINT, SIGTERM and SIGHUP, for commands that have to clean up before they end.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::signal::unix::{SignalKind, signal};

/// Counts interrupts, so that they do not end the process. The default value never has any.
#[derive(Clone, Debug, Default)]
pub struct Interrupts {
    count: Arc<AtomicUsize>,
}

/// Whether the process runs under `nohup`. A handler would override that.
fn ignores_hangups() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    ignored.is_none_or(|signals| signals & 1 != 0)
}

impl Interrupts {
    /// Listens for interrupts from here on, for as long as the process runs.
    ///
    /// # Errors
    /// The system's error.
    pub fn watch() -> std::io::Result<Self> {
        let interrupts = Self::default();
        let count = Arc::clone(&interrupts.count);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let guard = runtime.enter();
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut hangup = (!ignores_hangups()).then(|| signal(SignalKind::hangup())).transpose()?;
        drop(guard);
        std::thread::spawn(move || {
            runtime.block_on(async {
                loop {
                    tokio::select! {
                        _ = interrupt.recv() => {}
                        _ = terminate.recv() => {}
                        Some(()) = async { hangup.as_mut()?.recv().await } => {}
                    }
                    count.fetch_add(1, Ordering::Relaxed);
                }
            });
        });
        Ok(interrupts)
    }

    /// How many interrupts there have been.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }
}
