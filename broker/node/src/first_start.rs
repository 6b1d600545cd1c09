//! The initial content of a new cluster: its definitions, or the first administrator and the default
//! vhost, as in RabbitMQ. Every node creates them if it starts and finds no user at all. Doing so
//! twice changes nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use warren_broker::events;
use warren_broker::passwords::hash;
use warren_broker::ports::CatalogAccess;
use warren_catalog::{Command, Outcome, Permissions, State};
use warren_membership::ProposeError;

use super::NodeError;
use super::handle::{self, Node};

const VHOST: &str = "/";
/// How often a proposal that timed out is repeated: five minutes in total with the default timeout.
const MAX_RETRIES: u32 = 30;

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
    let password = users.password().map_err(|error| NodeError::FirstUser(error.to_string()))?;
    let password_hash = hash(password.expose().to_owned()).await;
    let password_hash = password_hash.map_err(|error| NodeError::FirstUser(error.to_string()))?;
    let propose = |command| handle::propose(&node.membership, &node.events, events::BROKER, command);
    let next = || next_command(&node.catalog(), &users.default_user, &password_hash);
    propose_all(next, propose).await.map_err(|error| NodeError::FirstUser(error.to_string()))
}

/// The next step towards the default vhost, user and permissions; `None` when nothing is left to do.
/// Deriving it from the catalog keeps a late retry from overwriting what other nodes or an
/// administrator have done meanwhile.
fn next_command(catalog: &State, user: &str, password_hash: &str) -> Option<Command> {
    let has_vhost = catalog.vhost(VHOST).is_ok();
    if catalog.users().len() == 0 {
        let (name, password_hash) = (user.to_owned(), password_hash.to_owned());
        return Some(match has_vhost {
            true => Command::PutUser { name, password_hash, tags: BTreeSet::from(["administrator".to_owned()]) },
            false => Command::PutVhost { name: VHOST.to_owned() },
        });
    }
    let (user, vhost) = (user.to_owned(), VHOST.to_owned());
    (has_vhost && catalog.user(&user)?.permissions.is_empty()).then(|| Command::SetPermissions {
        user,
        vhost,
        permissions: Permissions::all(),
    })
}

/// Proposes commands until `next` has none. A new cluster's first elections can outlast the timeout
/// of a proposal, so it is retried while the catalog is unavailable.
async fn propose_all<F: Future<Output = Result<Outcome, ProposeError>>>(
    next: impl Fn() -> Option<Command>,
    propose: impl Fn(Command) -> F,
) -> Result<(), ProposeError> {
    let mut retries = 0;
    while let Some(command) = next() {
        match propose(command).await {
            Ok(_) => {}
            Err(error @ ProposeError::Unavailable(_)) if retries < MAX_RETRIES => {
                retries += 1;
                tracing::warn!(%error, "cannot create the default user yet; retrying");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::future::ready;

    use super::*;

    fn timeout() -> ProposeError {
        ProposeError::Unavailable("no leader".to_owned())
    }

    #[tokio::test]
    async fn the_default_user_is_created_although_proposals_time_out() {
        let (catalog, attempts) = (RefCell::new(State::default()), Cell::new(0));
        // Every proposal times out, but every second one is applied all the same.
        let propose = |command: Command| {
            if attempts.replace(attempts.get() + 1) % 2 == 1 {
                catalog.borrow_mut().apply(&command).0.unwrap();
            }
            ready(Err(timeout()))
        };
        propose_all(|| next_command(&catalog.borrow(), "guest", "hash"), propose).await.unwrap();
        assert!(catalog.borrow().may_enter("guest", VHOST));
        assert_eq!(attempts.get(), 6);
    }

    #[tokio::test]
    async fn retries_are_bounded_and_only_follow_timeouts() {
        for (error, expected) in [(timeout(), MAX_RETRIES + 1), (ProposeError::Stopped, 1)] {
            let attempts = Cell::new(0);
            let propose = |_| {
                attempts.set(attempts.get() + 1);
                ready(Err(error.clone()))
            };
            assert!(propose_all(|| next_command(&State::default(), "guest", "hash"), propose).await.is_err());
            assert_eq!(attempts.get(), expected);
        }
    }

    #[test]
    fn the_default_user_is_not_added_to_a_cluster_with_other_users() {
        let mut catalog = State::default();
        while let Some(command) = next_command(&catalog, "admin", "hash") {
            catalog.apply(&command).0.unwrap();
        }
        assert_eq!(next_command(&catalog, "guest", "hash"), None);
    }
}
