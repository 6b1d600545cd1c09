//! Keeps the cluster's policies in line with the node's policy file.
//!
//! Every node may have a policy file, usually the same one. One rule keeps nodes from overwriting
//! each other's policies: **the file that changed last is in effect.** A node proposes its file's
//! policies when the file changes, when it receives SIGHUP, and at its start only if the file
//! differs from what this node read before it stopped. A node that has never read its file accepts
//! the cluster's policies: it proposes its own only if none were ever applied, as when a cluster
//! forms. No node proposes what the cluster has already, so of three nodes with the same new file,
//! the first one changes the cluster, and the others find nothing to do. Policies applied with
//! `warren policy apply` stay until a file changes.
//!
//! A file that is empty or has an error changes nothing. While the file is not in effect, for
//! whatever reason, an alarm is raised and the reason is logged once.

use std::hash::Hasher;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHasher;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use warren_broker::monitoring::events;
use warren_broker::ports::CatalogAccess;
use warren_catalog::{Capability, State};
use warren_config::{SourceError, read_text};
use warren_policy::Policy;

use crate::advice;
use crate::apply::{Others, apply_if, same_policies};
use crate::file::{self, PolicyFile, PolicyFileError};

/// The time between two checks of the file.
const POLL: Duration = Duration::from_secs(2);

/// A file that was modified less than this time ago may be incomplete: its text may be valid, but
/// lack policies.
const DEBOUNCE: Duration = Duration::from_secs(1);

/// The file in the data directory that stores the hash of the policy file that was read last.
const HASH_FILE: &str = "policy-file.seen";

/// The name of the alarm for a file that is not in effect.
const ALARM: &str = "policy-file";

/// Whether the catalog differs from the file only because of an upgrade. The upgrade to version 8 removes
/// the policies of vhosts that do not exist, and no upgrade adds the settings that earlier versions ignored.
fn is_left_by_upgrade(catalog: &State, file: &[Policy]) -> bool {
    let present: Vec<Policy> = file.iter().filter(|policy| catalog.vhost(&policy.vhost).is_ok()).cloned().collect();
    !same_policies(catalog, file, catalog.version())
        && [(&present[..], catalog.version()), (&present, 7), (file, 7), (file, 8), (file, 10)]
            .into_iter()
            .any(|(policies, version)| same_policies(catalog, policies, version))
}

/// Watches the file until the task is dropped. `data` is the node's data directory. `alarm` receives the reason why the policy file is not in
/// force, or `None` if it is; the first check always sends one of them.
///
/// # Errors
/// If SIGHUP cannot be handled.
pub async fn watch(
    cluster: Arc<dyn CatalogAccess>,
    path: PathBuf,
    data: PathBuf,
    alarm: watch::Sender<Option<String>>,
) -> std::io::Result<()> {
    let mut hangup = signal(SignalKind::hangup())?;
    let mut watcher = Watcher::new(path, &data);
    let mut checked = false;
    loop {
        watcher.check(&*cluster).await;
        let why = watcher.problem.as_ref().map(|why| format!("{ALARM}: {why}"));
        alarm.send_if_modified(|alarm| {
            let changed = *alarm != why || !checked;
            *alarm = why;
            changed
        });
        checked = true;
        if wait_for_next_check(&mut hangup).await {
            tracing::info!(file = %watcher.path.display(), "received SIGHUP, reloading the policy file");
            watcher.reload_requested = true;
        }
    }
}

/// Waits until the next check is due; true if SIGHUP asked for it.
async fn wait_for_next_check(hangup: &mut Signal) -> bool {
    tokio::select! {
        _ = hangup.recv() => true,
        () = tokio::time::sleep(POLL) => false,
    }
}

/// The state of the policy file.
struct Watcher {
    path: PathBuf,
    hash_file: PathBuf,
    /// Its text at the last check, if it could be read.
    text: Option<String>,
    /// The hash of the text that was handled last; `None` if the data directory has no record of any.
    handled: Option<u64>,
    /// Whether to apply the file even if it has not changed.
    reload_requested: bool,
    /// Why the file is not in effect, in one line.
    problem: Option<String>,
    /// Whether the file was checked since the catalog removed orphaned policies.
    checked_version: u32,
}

impl Watcher {
    fn new(path: PathBuf, data: &Path) -> Self {
        let hash_file = data.join(HASH_FILE);
        let handled =
            std::fs::read_to_string(&hash_file).ok().and_then(|text| u64::from_str_radix(text.trim(), 16).ok());
        Self { path, hash_file, text: None, handled, reload_requested: false, problem: None, checked_version: 0 }
    }

    /// Reads the file; `None` while it is being written.
    async fn settled(&mut self) -> Option<Result<String, SourceError>> {
        let read = read_text(&self.path);
        if read.as_ref().ok() == self.text.as_ref() {
            return Some(read);
        }
        let written = std::fs::metadata(&self.path).and_then(|data| data.modified());
        let age = written.ok().and_then(|written| written.elapsed().ok()).unwrap_or_default();
        tokio::time::sleep(DEBOUNCE.saturating_sub(age)).await;
        let again = read_text(&self.path);
        let is_settled = read.ok() == again.as_ref().ok().cloned();
        is_settled.then(|| {
            self.text = again.as_ref().ok().cloned();
            again
        })
    }

    /// Applies the file if it has changed since it was last handled, and records whether it is in
    /// force.
    async fn check(&mut self, cluster: &dyn CatalogAccess) {
        let Some(read) = self.settled().await else { return };
        let parsed = read.map_err(PolicyFileError::from).and_then(|text| {
            let hash = hash(&text);
            Ok((file::parse(&self.path, text)?, hash))
        });
        match parsed {
            Ok((file, hash)) => self.apply_if_changed(cluster, &file, hash).await,
            Err(error) => {
                let details = error.to_string();
                let mut lines = details.lines();
                let mut why = lines.next().unwrap_or_default().to_owned();
                if let more @ 1.. = lines.count() {
                    why.push_str(&format!(" (and {more} more)"));
                }
                if self.set_problem(why) {
                    let file = self.path.display();
                    tracing::error!(%file, "the policy file has errors; policies are unchanged:\n{details}");
                }
            }
        }
    }

    async fn apply_if_changed(&mut self, cluster: &dyn CatalogAccess, file: &PolicyFile, hash: u64) {
        let path = self.path.display().to_string();
        let is_upgraded = cluster.catalog().supports(Capability::VhostCleanup);
        let version = cluster.catalog().version();
        let may_restore = is_upgraded && self.checked_version != version && self.handled == Some(hash);
        let handled = self.handled;
        let reload_requested = self.reload_requested;
        // This is evaluated again if the policies change before the file is applied.
        let is_due = |catalog: &State| {
            reload_requested
                || handled.map_or(catalog.policies().revision() == 0, |handled| handled != hash)
                || may_restore && is_left_by_upgrade(catalog, &file.policies)
        };
        if is_due(&cluster.catalog()) {
            match apply_if(cluster, events::BROKER, &file.policies, Others::Remove, is_due).await {
                Ok(None) => {}
                Ok(Some(applied)) => {
                    for policy in applied.removed.iter().flatten() {
                        tracing::warn!(file = path, policy, "removed a policy that the policy file does not contain");
                    }
                    let warnings = advice::warnings(&file.policies, Some(&advice::Nodes::of(&cluster.catalog())));
                    warnings.iter().for_each(|warning| tracing::warn!(file = path, "{warning}"));
                    file.notes.iter().for_each(|note| tracing::info!(file = path, "{note}"));
                    let revision = applied.revision;
                    let policies = applied.policies;
                    tracing::info!(file = path, revision, policies, changed = applied.changed, "policies applied");
                }
                Err(error) => {
                    if self.set_problem(format!("{path} is waiting for the catalog: {error}")) {
                        tracing::warn!(file = path, %error, "the policy file is waiting for the catalog");
                    }
                    return;
                }
            }
        }
        self.reload_requested = false;
        self.checked_version = version;
        if self.handled != Some(hash) {
            self.remember(hash);
        }
        let (revision, same) = {
            let catalog = cluster.catalog();
            (catalog.policies().revision(), same_policies(&catalog, &file.policies, catalog.version()))
        };
        if same {
            self.problem = None;
        } else if self.set_problem(format!("{path} differs from the policies in effect, revision {revision}")) {
            tracing::warn!(
                file = path,
                revision,
                "the policy file is not in effect: the cluster has different policies, and the file has not \
                 changed since this node read it; send SIGHUP or run `warren policy apply` to apply it"
            );
        }
    }

    /// Records why the file is not in effect; true if the reason is new.
    fn set_problem(&mut self, why: String) -> bool {
        let is_new = self.problem.as_ref() != Some(&why);
        self.problem = Some(why);
        is_new
    }

    fn remember(&mut self, hash: u64) {
        self.handled = Some(hash);
        if let Err(error) = std::fs::write(&self.hash_file, format!("{hash:016x}\n")) {
            tracing::warn!(file = %self.hash_file.display(), %error, "cannot record which policy file was read");
        }
    }
}

fn hash(text: &str) -> u64 {
    let mut hasher = FxHasher::default();
    hasher.write(text.as_bytes());
    hasher.finish().max(1)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::apply::apply;
    use warren_catalog::policies::POLICY_COMPONENT;
    use warren_catalog::{Command, ParameterKey};
    use warren_service::testing::FakeCluster;

    fn text(name: &str) -> String {
        format!("[[policy]]\nname = {name:?}\npattern = \"\"\nmode = \"mirror\"\n")
    }

    struct TestNode(tempfile::TempDir);

    impl TestNode {
        fn new() -> Self {
            Self(tempfile::tempdir().unwrap())
        }

        fn watcher(&self) -> Watcher {
            Watcher::new(self.0.path().join("policy.toml"), self.0.path())
        }

        fn write(&self, text: &str) {
            std::fs::write(self.0.path().join("policy.toml"), text).unwrap();
        }
    }

    fn in_effect(cluster: &FakeCluster) -> (u64, Vec<String>) {
        let catalog = cluster.catalog();
        (catalog.policies().revision(), catalog.policies().iter().map(|policy| policy.name.clone()).collect())
    }

    #[tokio::test(start_paused = true)]
    async fn a_changed_file_is_applied_once() {
        let cluster = FakeCluster::new();
        let node = TestNode::new();
        node.write(&text("a"));
        let mut watcher = node.watcher();
        watcher.check(&cluster).await;
        watcher.check(&cluster).await;
        assert_eq!(in_effect(&cluster), (1, vec!["a".to_owned()]));
        node.write(&text("b"));
        watcher.check(&cluster).await;
        assert_eq!(in_effect(&cluster), (2, vec!["b".to_owned()]));
        assert_eq!(watcher.problem, None);
    }

    #[tokio::test(start_paused = true)]
    async fn policies_of_the_file_outlive_their_vhost_and_the_upgrade() {
        let cluster = FakeCluster::new();
        cluster.agree(&Command::RaiseVersion { to: 7 });
        // A policy with the same name was set over HTTP before.
        let key = ParameterKey { component: POLICY_COMPONENT.to_owned(), vhost: "/".to_owned(), name: "a".to_owned() };
        cluster.agree(&Command::SetParameter { key, value: "{}".to_owned() });
        let node = TestNode::new();
        node.write(&[text("a"), text("b"), "vhost = \"future\"\n".to_owned()].concat());
        let mut watcher = node.watcher();
        watcher.check(&cluster).await;
        cluster.agree(&Command::RaiseVersion { to: 8 });
        assert_eq!(in_effect(&cluster).1, ["a"]);
        watcher.check(&cluster).await;
        cluster.agree(&Command::DeleteVhost { name: "/".to_owned() });
        watcher.check(&cluster).await;
        assert_eq!(in_effect(&cluster).1, ["a", "b"]);
        assert_eq!(watcher.problem, None);
    }

    /// An incomplete text may end after a whole table, and so be valid.
    #[tokio::test(start_paused = true)]
    async fn a_file_that_is_being_written_is_left_alone() {
        let cluster = FakeCluster::new();
        let node = TestNode::new();
        let both = [text("a"), text("b")].concat();
        node.write(&both);
        let mut watcher = node.watcher();
        watcher.check(&cluster).await;
        node.write(&text("a"));
        tokio::join!(watcher.check(&cluster), async { node.write(&both) });
        assert_eq!(in_effect(&cluster).0, 1, "there was one policy for a moment only");
        node.write(&text("a"));
        watcher.check(&cluster).await;
        assert_eq!(in_effect(&cluster), (2, vec!["a".to_owned()]));
    }

    #[tokio::test(start_paused = true)]
    async fn an_empty_file_changes_nothing_and_raises_the_alarm() {
        let cluster = FakeCluster::new();
        let node = TestNode::new();
        node.write(&text("a"));
        let mut watcher = node.watcher();
        watcher.check(&cluster).await;
        for empty in ["", "# nothing\n"] {
            node.write(empty);
            watcher.check(&cluster).await;
            assert_eq!(in_effect(&cluster), (1, vec!["a".to_owned()]));
            assert!(watcher.problem.as_ref().is_some_and(|why| why.contains("the file is empty")));
        }
        node.write("policy = []\n");
        watcher.check(&cluster).await;
        assert_eq!((in_effect(&cluster), watcher.problem), ((2, Vec::new()), None));
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_with_the_same_file_do_not_conflict() {
        let cluster = FakeCluster::new();
        let here = TestNode::new();
        let there = TestNode::new();
        here.write(&text("a"));
        there.write(&text("a"));
        here.watcher().check(&cluster).await;
        there.watcher().check(&cluster).await;
        assert_eq!(in_effect(&cluster).0, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarted_node_does_not_reapply_its_old_file() {
        let cluster = FakeCluster::new();
        let node = TestNode::new();
        node.write(&text("old"));
        node.watcher().check(&cluster).await;
        let newer = file::parse(Path::new("x"), text("newer")).unwrap().policies;
        assert!(apply(&cluster, "guest", &newer, Others::Remove, None).await.unwrap().changed);
        let mut restarted = node.watcher();
        restarted.check(&cluster).await;
        assert_eq!(in_effect(&cluster).1, ["newer"]);
        assert!(restarted.problem.as_ref().is_some_and(|why| why.contains("differs from the policies in effect")));
        restarted.reload_requested = true;
        restarted.check(&cluster).await;
        assert_eq!((in_effect(&cluster).1, restarted.problem), (vec!["old".to_owned()], None));
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_removes_only_the_policies_of_the_revision_that_it_was_compared_with() {
        let cluster = FakeCluster::new();
        let policies = |name| file::parse(Path::new("x"), text(name)).unwrap().policies;
        let first = apply(&cluster, "guest", &policies("a"), Others::Remove, None).await.unwrap();
        let merged = apply(&cluster, "guest", &policies("b"), Others::Keep, None).await.unwrap();
        assert!(apply(&cluster, "guest", &policies("c"), Others::Remove, Some(first.revision)).await.is_err());
        assert_eq!(in_effect(&cluster).1, ["a", "b"]);
        let last = apply(&cluster, "guest", &policies("b"), Others::Remove, Some(merged.revision)).await.unwrap();
        assert_eq!(last.removed.unwrap(), ["a in vhost /"]);
    }

    /// A new node, or one with an emptied disk, does not know which policies are newer.
    #[tokio::test(start_paused = true)]
    async fn a_node_that_joins_leaves_the_policies_as_they_are() {
        let cluster = FakeCluster::new();
        let first = TestNode::new();
        let joining = TestNode::new();
        first.write(&text("new"));
        first.watcher().check(&cluster).await;
        joining.write(&text("old"));
        let mut watcher = joining.watcher();
        watcher.check(&cluster).await;
        assert_eq!(in_effect(&cluster).1, ["new"]);
        assert!(watcher.problem.is_some());
        joining.write(&text("newest"));
        joining.watcher().check(&cluster).await;
        assert_eq!(in_effect(&cluster).1, ["newest"], "it has changed since the node first read it");
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_with_an_error_changes_nothing() {
        let cluster = FakeCluster::new();
        let node = TestNode::new();
        node.write(&text("a"));
        let mut watcher = node.watcher();
        watcher.check(&cluster).await;
        node.write("[[policy]]\nnmae = 1\n");
        watcher.check(&cluster).await;
        assert!(watcher.problem.as_ref().is_some_and(|why| why.contains("policy.toml:1:1")), "{:?}", watcher.problem);
        std::fs::remove_file(node.0.path().join("policy.toml")).unwrap();
        watcher.check(&cluster).await;
        assert_eq!(in_effect(&cluster), (1, vec!["a".to_owned()]));
        node.write(&text("b"));
        watcher.check(&cluster).await;
        assert_eq!(in_effect(&cluster), (2, vec!["b".to_owned()]));
    }

    #[tokio::test(start_paused = true)]
    async fn an_unavailable_catalog_is_retried() {
        let cluster = FakeCluster::new();
        let node = TestNode::new();
        node.write(&text("a"));
        let mut watcher = node.watcher();
        cluster.answer(false);
        watcher.check(&cluster).await;
        assert_eq!(in_effect(&cluster).0, 0);
        cluster.answer(true);
        watcher.check(&cluster).await;
        assert_eq!(in_effect(&cluster).0, 1);
    }
}
