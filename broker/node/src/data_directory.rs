//! Opens the data directory. While the machine has too little disk space or another resource for
//! that, the node waits and reports why, so it needs no manual restart.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tracing::warn;
use warren_config::{Config, data_directory};
use warren_store::{Database, Options, StoreError, is_shortage};

use crate::memory;

/// How often opening is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Opens the data directory, with at most `files` of its files open at a time. `waits` receives the
/// reason for a delay.
///
/// # Errors
/// Errors that waiting does not solve.
pub(super) async fn open(
    config: &Config,
    files: i32,
    waits: &watch::Sender<Option<String>>,
) -> Result<Arc<Database>, StoreError> {
    let data = &config.node.data;
    let segment_bytes = config.node.segment_size.get();
    let options = Options { segment_bytes, open_files: files, keeps_reserve: true, ..Options::new(&config.node.name) };
    let budget = memory::budget(config);
    memory::fit_allocator(&budget);
    let options = memory::fit_store(options, &budget);
    loop {
        // The store reports a failure, with advice.
        let _ = data_directory::create(data);
        let why = match warren_store::open(data, &options) {
            Err(error) if is_shortage(&error) => error.to_string(),
            Err(error) => return Err(error),
            Ok(database) => {
                if let Err(error) = data_directory::protect_store(data) {
                    warn!(%error, "cannot close {} to other users", data.display());
                }
                return Ok(database);
            }
        };
        if waits.borrow().is_none() {
            warn!("waiting until the data directory can be opened: {why}");
        }
        waits.send_replace(Some(why));
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
