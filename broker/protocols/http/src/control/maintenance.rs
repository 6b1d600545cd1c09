//! RabbitMQ's maintenance mode: the node is drained and rejects clients, until it is revived or restarted.
//!
//! A drain is stored in the catalog and outlasts a restart. Kubernetes hooks drain every node before it stops and
//! never revive it, so a marker file tells the next run to undrain the node.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use warren_catalog::{Command, Node};

use crate::auth::operator;
use crate::error::{ApiError, ApiResult};
use crate::state::Api;

/// The marker's name in the data directory.
const MARKER: &str = "maintenance";

/// How often a restarted node tries to undrain itself.
const RETRY: Duration = Duration::from_millis(250);

pub(super) async fn begin(api: &Api, data: &Path) -> ApiResult<()> {
    // A node that `warren node drain` or a decommissioning has drained must stay so after a restart.
    if !this_node(api, |node| node.drained)? {
        let created = File::create(data.join(MARKER)).and_then(|_| File::open(data)?.sync_all());
        created.map_err(|error| marker_error(data, &error))?;
        set_drained(api, true).await?;
    }
    api.cluster.announce_maintenance(true).await;
    api.clients.set_maintenance(true);
    Ok(())
}

pub(super) async fn end(api: &Api, data: &Path) -> ApiResult<()> {
    set_drained(api, false).await?;
    api.clients.set_maintenance(false);
    api.cluster.announce_maintenance(false).await;
    match std::fs::remove_file(data.join(MARKER)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(marker_error(data, &error)),
        _ => Ok(()),
    }
}

/// Undrains the node if its previous run ended in maintenance mode.
pub(super) async fn end_after_restart(api: Api, data: PathBuf) {
    while data.join(MARKER).exists() && !api.clients.is_under_maintenance() {
        if api.cluster.health().is_ok() && set_drained(&api, false).await.is_ok() {
            tracing::info!("the restart has ended maintenance mode");
            if let Err(error) = std::fs::remove_file(data.join(MARKER)) {
                tracing::warn!("{}", marker_error(&data, &error).reason());
            }
            return;
        }
        tokio::time::sleep(RETRY).await;
    }
}

fn this_node<T>(api: &Api, read: impl FnOnce(&Node) -> T) -> ApiResult<T> {
    let found = api.cluster.catalog().node_named(api.cluster.name()).map(read);
    found.ok_or_else(|| ApiError::unavailable("this node has not joined its cluster yet"))
}

async fn set_drained(api: &Api, drained: bool) -> ApiResult<()> {
    let node = this_node(api, Node::id)?;
    api.cluster.propose(operator::NAME, Command::Drain { node, drained }).await?;
    Ok(())
}

fn marker_error(data: &Path, error: &io::Error) -> ApiError {
    ApiError::unavailable(format!("cannot update {}: {error}", data.join(MARKER).display()))
}
