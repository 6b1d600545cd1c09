//! The configured content of a cluster: its definitions, or the first administrator and the default
//! vhost, as in RabbitMQ. Every node creates the latter if it starts and finds no user at all. Doing so
//! twice changes nothing.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use sha2::{Digest, Sha256};
use warren_broker::auth::passwords::{hash, is_hash_of};
use warren_broker::catalog::vhosts;
use warren_broker::catalog::vhosts::Metadata;
use warren_broker::monitoring::events;
use warren_broker::ports::{CatalogAccess, ProposalError};
use warren_catalog::{
    Command, Outcome, Pattern, Permissions, Refusal, State, Subject, TopologyRules, VhostLimits, standby,
};
use warren_config::{ImportDefinitions, NewVhostLimits, UserConfig, read_text};
use warren_definitions::ImportError;
use warren_http_client::model::Imported;
use warren_membership::ProposeError;
use warren_service::globals;

use super::NodeError;
use super::handle::{self, Node};

/// The global parameter with the digest of the definitions that were imported last, under RabbitMQ's name.
const DIGEST: &str = "imported_definition_hashes";
/// How often a proposal that timed out is repeated: five minutes in total with the default timeout.
const MAX_RETRIES: u32 = 30;

/// Applies the configured definitions, default user and global parameters.
pub(super) async fn ensure(node: &Arc<Node>) -> Result<(), NodeError> {
    // Queues and vhosts need their defaults first, but a new limit must not reject the configured content.
    store_rules(node, with_looser_limits).await?;
    create_content(node).await?;
    store_rules(node, |rules, _| rules).await
}

/// The rules with those limits of `stored` that allow more.
fn with_looser_limits(rules: TopologyRules, stored: &TopologyRules) -> TopologyRules {
    let looser = |a: Option<u64>, b: Option<u64>| Some(a?.max(b?));
    TopologyRules {
        max_vhosts: looser(rules.max_vhosts, stored.max_vhosts),
        max_queues: looser(rules.max_queues, stored.max_queues),
        max_exchanges: looser(rules.max_exchanges, stored.max_exchanges),
        ..rules
    }
}

async fn create_content(node: &Arc<Node>) -> Result<(), NodeError> {
    let cluster = &node.config.cluster;
    let has_users = || node.catalog().users().len() > 0;
    // A standby site gets the rest from the active site.
    if has_users() && standby::is_passive(&node.catalog()) {
        return Ok(());
    }
    // Imported queues already get this type.
    if let Some(kind) = &node.config.amqp.default_queue_type {
        set_global(node, vhosts::DEFAULT_QUEUE_TYPE, kind).await?;
    }
    match (&cluster.definitions, cluster.import_definitions) {
        (Some(path), ImportDefinitions::EveryStart | ImportDefinitions::WhenChanged) => {
            import(node, path).await?;
            if !has_users() && node.config.users.default_with_definitions {
                create_default_user(node).await.map_err(|error| NodeError::FirstUser(error.to_string()))?;
            } else if !has_users() {
                tracing::warn!("the definitions contain no user, and no default user is created with them");
            }
        }
        (definitions, _) => {
            if let Some(path) = definitions.as_ref().filter(|_| !has_users()) {
                import(node, path).await?;
            }
            if !has_users() {
                create_default_user(node).await.map_err(|error| NodeError::FirstUser(error.to_string()))?;
            }
        }
    }
    if let Some(name) = &node.config.topology.event_vhost {
        let next = || node.catalog().vhost(name).is_err().then(|| Command::PutVhost { name: name.clone() });
        if let Err(error) = propose_once(node, next).await {
            tracing::warn!(vhost = %name, %error, "cannot create the virtual host for events; they are not published");
        }
    }
    if node.config.users.update_default_password {
        update_password(node).await.map_err(|error| NodeError::FirstUser(error.to_string()))?;
    }
    match &cluster.display_name {
        Some(name) => set_global(node, globals::CLUSTER_NAME, name).await,
        None => Ok(()),
    }
}

/// Stores `[topology]` in the catalog. `adjust` gets the configured and the stored rules. A witness stores nothing: it
/// has no queues, and often a minimal configuration.
async fn store_rules(node: &Node, adjust: fn(TopologyRules, &TopologyRules) -> TopologyRules) -> Result<(), NodeError> {
    let config = &node.config.topology;
    let mut vhost_limits = Vec::new();
    for NewVhostLimits { pattern, max_connections, max_queues } in config.vhost_limits.iter().cloned() {
        Pattern::check(&pattern)
            .map_err(|error| NodeError::Setting(format!("invalid pattern `{pattern}`: {error}")))?;
        vhost_limits.push((pattern, VhostLimits { max_connections, max_queues, ..VhostLimits::default() }));
    }
    let next = || {
        let stored = TopologyRules::stored(&node.catalog());
        let rules = TopologyRules {
            // A node without the option must not take replicas away.
            min_quorum_replicas: config.min_quorum_replicas.unwrap_or(stored.min_quorum_replicas),
            client_local_leaders: config.client_local_leaders,
            relaxed_redeclaration: config.relaxed_redeclaration,
            max_vhosts: config.max_vhosts,
            max_queues: config.max_queues,
            max_exchanges: config.max_exchanges,
            vhost_limits: vhost_limits.clone(),
            event_vhost: config.event_vhost.clone(),
            denied_features: config.denied_features.iter().map(|feature| feature.name().to_owned()).collect(),
            semantics: config.semantics.unwrap_or(stored.semantics),
            policy_matching: node.config.policy.matching.unwrap_or(stored.policy_matching),
        };
        let rules = adjust(rules, &stored);
        (rules != stored && !node.config.node.votes_only).then(|| rules.command())
    };
    propose_once(node, next).await.map_err(|error| NodeError::Parameter("topology", error))
}

async fn import(node: &Arc<Node>, path: &Path) -> Result<(), NodeError> {
    let failed = |file: &Path, reason: String| NodeError::Definitions { file: file.to_owned(), reason };
    let mut files = Vec::new();
    let mut digest = Sha256::new();
    for file in definition_files(path).map_err(|error| failed(path, error.to_string()))? {
        let text = read_text(&file).map_err(|error| failed(&file, error.to_string()))?;
        digest.update(Sha256::digest(&text));
        files.push((file, text));
    }
    let digest = format!("{:x}", digest.finalize());
    let compares = node.config.cluster.import_definitions == ImportDefinitions::WhenChanged;
    if compares && global_update(&node.catalog(), DIGEST, &digest).is_none() {
        tracing::info!(path = %path.display(), "definitions are unchanged; skipping the import");
        return Ok(());
    }
    for (file, text) in files {
        let imported = load(node, text).await.map_err(|error| failed(&file, error.to_string()))?;
        tracing::info!(file = %file.display(), changes = imported.changes, "definitions are imported");
        for warning in &imported.warnings {
            tracing::warn!("{}:{warning}", file.display());
        }
        for note in &imported.notes {
            tracing::info!("{}:{note}", file.display());
        }
    }
    if compares { set_global(node, DIGEST, &digest).await } else { Ok(()) }
}

/// Imports one file. An import is idempotent, so it is repeated while the catalog is unavailable.
async fn load(node: &Node, text: String) -> Result<Imported, ImportError> {
    for _ in 0..MAX_RETRIES {
        match warren_definitions::load(node, text.clone()).await {
            Err(ImportError::Proposal(error @ ProposalError::Unavailable(_))) => {
                tracing::warn!(%error, "cannot import the definitions yet; retrying");
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
            result => return result,
        }
    }
    warren_definitions::load(node, text).await
}

/// The file itself, or the JSON files of a directory in alphabetical order.
fn definition_files(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in path.read_dir()? {
        let file = entry?.path();
        if file.is_file() && file.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("json")) {
            files.push(file);
        } else if file.is_file() {
            tracing::warn!(file = %file.display(), "skipping a definitions file whose name does not end in .json");
        }
    }
    files.sort();
    Ok(files)
}

async fn set_global(node: &Node, name: &'static str, value: &str) -> Result<(), NodeError> {
    let next = || global_update(&node.catalog(), name, value);
    propose_once(node, next).await.map_err(|error| NodeError::Parameter(name, error))
}

/// Proposes the command of `next` until it has none or one is accepted. Other nodes may be configured with another
/// value, so waiting until the catalog has this one might not end.
async fn propose_once(node: &Node, next: impl Fn() -> Option<Command>) -> Result<(), ProposeError> {
    let propose = |command| handle::propose(&node.membership, &node.events, events::BROKER, command);
    let is_done = std::cell::Cell::new(false);
    let once = |command| async { propose(command).await.inspect(|_| is_done.set(true)) };
    propose_all(|| next().filter(|_| !is_done.get()), once).await
}

/// The command that sets a global parameter, unless it has that value.
fn global_update(catalog: &State, name: &str, value: &str) -> Option<Command> {
    let key = globals::key(name);
    let value = serde_json::Value::from(value).to_string();
    (catalog.parameters().get(&key) != Some(&value)).then_some(Command::SetParameter { key, value })
}

async fn create_default_user(node: &Node) -> Result<(), Box<dyn std::error::Error>> {
    // The node that has formed the cluster may still be creating its own administrator.
    if node.config.cluster.joining.joins_only {
        return Ok(());
    }
    let users = &node.config.users;
    // A failure after the user exists would leave it without permissions.
    for pattern in [&users.default_configure, &users.default_write, &users.default_read] {
        Pattern::check(pattern).map_err(|error| format!("invalid permission `{pattern}`: {error}"))?;
    }
    let password_hash = hash(users.password()?.expose().to_owned(), node.config.kafka.offers_scram()).await?;
    let propose = |command| handle::propose(&node.membership, &node.events, events::BROKER, command);
    let next = || {
        let catalog = node.catalog();
        next_command(&catalog, users, &password_hash).map(|command| catalog.if_unchanged(&Subject::Users, command))
    };
    Ok(propose_all(next, propose).await?)
}

/// Gives the default user the configured password, if the user exists and has another one.
async fn update_password(node: &Node) -> Result<(), Box<dyn std::error::Error>> {
    if node.config.users.has_built_in_password() {
        tracing::warn!("the stored password stays: users.update-default-password never applies the built-in password");
        return Ok(());
    }
    let name = &node.config.users.default_user;
    let password = node.config.users.password()?.expose().to_owned();
    let Some(current) = node.catalog().user(name).map(|user| user.password_hash.clone()) else {
        tracing::warn!(user = %name, "cannot update the password of the default user, which does not exist");
        return Ok(());
    };
    if is_hash_of(current, password.clone()).await {
        return Ok(());
    }
    let password_hash = hash(password, node.config.kafka.offers_scram()).await?;
    let next = || {
        let catalog = node.catalog();
        let tags = catalog.user(name)?.tags.clone();
        let command = Command::PutUser { name: name.clone(), password_hash: password_hash.clone(), tags };
        Some(catalog.if_unchanged(&Subject::Users, command))
    };
    Ok(propose_once(node, next).await?)
}

/// The next step towards the default vhosts, user and permissions; `None` when nothing is left to do.
/// Deriving it from the catalog keeps a late retry from overwriting what other nodes or an
/// administrator have done meanwhile.
fn next_command(catalog: &State, users: &UserConfig, password_hash: &str) -> Option<Command> {
    let user = users.default_user.clone();
    let names = || std::iter::once(&users.default_vhost).chain(users.additional_vhosts.keys());
    if catalog.users().len() == 0 {
        if let Some(name) = names().find(|name| catalog.vhost(name).is_err()) {
            return Some(Command::PutVhost { name: name.clone() });
        }
        let typed = users.additional_vhosts.iter().filter(|(_, kind)| !kind.is_empty()).find_map(|(name, kind)| {
            let before = Metadata::of(catalog, name);
            let metadata = Metadata { default_queue_type: Some(kind.clone()), ..before.clone() };
            (metadata != before).then(|| metadata.keep(name))
        });
        let tags = users.default_tags.clone();
        return typed.or(Some(Command::PutUser { name: user, password_hash: password_hash.to_owned(), tags }));
    }
    let granted = &catalog.user(&user)?.permissions;
    let is_untouched = granted.keys().all(|vhost| names().any(|name| name == vhost));
    let vhost = names().find(|name| is_untouched && catalog.vhost(name).is_ok() && !granted.contains_key(*name))?;
    let [configure, write, read] =
        [&users.default_configure, &users.default_write, &users.default_read].map(Pattern::new);
    Some(Command::SetPermissions { user, vhost: vhost.clone(), permissions: Permissions { configure, write, read } })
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
            Ok(_) | Err(ProposeError::Refused(Refusal::Stale(_))) => {}
            Err(error @ ProposeError::Unavailable(_)) if retries < MAX_RETRIES => {
                retries += 1;
                tracing::warn!(%error, "cannot update the catalog yet; retrying");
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
        let catalog = RefCell::new(State::default());
        let attempts = Cell::new(0);
        // Every proposal times out, but every second one is applied all the same.
        let propose = |command: Command| {
            if attempts.replace(attempts.get() + 1) % 2 == 1 {
                catalog.borrow_mut().apply(&command).0.unwrap();
            }
            ready(Err(timeout()))
        };
        propose_all(|| next_command(&catalog.borrow(), &UserConfig::default(), "hash"), propose).await.unwrap();
        assert!(catalog.borrow().may_enter("guest", "/"));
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
            assert!(
                propose_all(|| next_command(&State::default(), &UserConfig::default(), "hash"), propose).await.is_err()
            );
            assert_eq!(attempts.get(), expected);
        }
    }

    #[test]
    fn a_new_limit_applies_only_after_the_configured_content() {
        let limited = |max_vhosts| TopologyRules { max_vhosts, ..TopologyRules::default() };
        for (configured, stored, expected) in
            [(Some(0), None, None), (Some(1), Some(2), Some(2)), (None, Some(2), None)]
        {
            assert_eq!(with_looser_limits(limited(configured), &limited(stored)), limited(expected));
        }
    }

    #[test]
    fn the_default_user_is_not_added_to_a_cluster_with_other_users() {
        let mut catalog = State::default();
        let admin = UserConfig { default_user: "admin".to_owned(), ..UserConfig::default() };
        while let Some(command) = next_command(&catalog, &admin, "hash") {
            catalog.apply(&command).0.unwrap();
        }
        assert_eq!(next_command(&catalog, &UserConfig::default(), "hash"), None);
    }
}
