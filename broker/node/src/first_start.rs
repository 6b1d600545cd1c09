//! What a new cluster starts with: its definitions, or the first administrator and the default
//! vhost, as in RabbitMQ. Every node creates them if it starts and finds no user at all. Doing so
//! twice changes nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use warren_broker::events;
use warren_broker::passwords::hash;
use warren_broker::ports::CatalogAccess;
use warren_catalog::{Command, Permissions};

use super::NodeError;
use super::handle::Node;

const VHOST: &str = "/";

/// Creates them unless the catalog has a user.
pub(super) async fn ensure(node: &Arc<Node>) -> Result<(), NodeError> {
    let has_users = || node.catalog().users().len() > 0;
    if has_users() {
        return Ok(());
    }
    if let Some(file) = node.config.cluster.definitions.clone() {
        let wrong = |reason: String| NodeError::Definitions { file: file.clone(), reason };
        let text = tokio::fs::read_to_string(&file).await.map_err(|error| wrong(error.to_string()))?;
        let imported = warren_definitions::load(&**node, text).await.map_err(|error| wrong(error.to_string()))?;
        tracing::info!(file = %file.display(), changes = imported.changes, "definitions are imported");
        for note in &imported.notes {
            tracing::info!("{}:{note}", file.display());
        }
        if has_users() {
            return Ok(());
        }
    }
    let users = &node.config.users;
    let user = users.default_user.clone();
    let password = users.password().map_err(|error| NodeError::FirstUser(error.to_string()))?;
    let password_hash = hash(password.expose().to_owned()).await;
    let password_hash = password_hash.map_err(|error| NodeError::FirstUser(error.to_string()))?;
    let tags = BTreeSet::from(["administrator".to_owned()]);
    let permissions = Permissions::all();
    for command in [
        Command::PutVhost { name: VHOST.to_owned() },
        Command::PutUser { name: user.clone(), password_hash, tags },
        Command::SetPermissions { user, vhost: VHOST.to_owned(), permissions },
    ] {
        node.propose(events::BROKER, command).await.map_err(|error| NodeError::FirstUser(error.to_string()))?;
    }
    Ok(())
}
