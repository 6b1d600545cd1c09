//! Keeps the cluster's policies in line with the node's policy file.
//!
//! Every node may have a policy file, usually the same one. One rule keeps nodes from overwriting
//! each other's policies: **the file that changed last is in force.** A node proposes its file's
//! policies when the file changes, when it receives SIGHUP, and at its start only if the file
//! differs from what this node read before it stopped. A node that has never read its file accepts
//! the cluster's policies: it proposes its own only if none were ever applied, as when a cluster
//! forms. No node proposes what the cluster has already, so of three nodes with the same new file,
//! the first one changes the cluster, and the others find nothing to do. Policies applied with
//! `warren policy apply` stay until a file changes.
//!
//! A file that is empty or has a mistake changes nothing. While the file is not in force, for
//! whatever reason, an alarm says so; the log says it once.

use std::hash::Hasher;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHasher;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use warren_broker::events;
use warren_broker::ports::ProposalError;
use warren_catalog::{Command, Refusal, State};
use warren_config::{SourceError, read_text};
use warren_http_client::model::PoliciesApplied;
use warren_policy::Policy;

use super::{PolicyFile, PolicyFileError, advice, file};
use crate::Cluster;

/// The time between two checks of the file.
const POLL: Duration = Duration::from_secs(2);

/// A file that was modified less than this time ago may be incomplete: its text may be valid, but
/// lack policies.
const SETTLED: Duration = Duration::from_secs(1);

/// The name of the alarm for a file that is not in force.
const ALARM: &str = "policy-file";

/// How often policies are proposed if other changes of them come first.
const ATTEMPTS: usize = 5;

/// Replaces the cluster's policies with those of a policy file.
///
/// # Errors
/// If the catalog refuses them or is unavailable.
pub async fn apply(cluster: &dyn Cluster, by: &str, policies: &[Policy]) -> Result<PoliciesApplied, ProposalError> {
    let superseded: Vec<_> = cluster.catalog().written_policies().cloned().collect();
    let applied = replace(cluster, by, policies).await?;
    // These parameters would mark the file's policies as set in their vhost, to be deleted with it.
    for key in superseded {
        match cluster.propose(by, Command::ClearParameter { key }).await {
            Ok(_) | Err(ProposalError::Refused(Refusal::UnknownParameter(_))) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(applied)
}

async fn replace(cluster: &dyn Cluster, by: &str, policies: &[Policy]) -> Result<PoliciesApplied, ProposalError> {
    let mut attempt = 1;
    let applied = |revision, changed| PoliciesApplied {
        revision,
        policies: policies.len(),
        changed,
        warnings: {
            let catalog = cluster.catalog();
            advice::strangers(policies, &catalog.nodes().map(|node| node.name.as_str()).collect::<Vec<_>>())
        },
    };
    loop {
        let (revision, same) = {
            let catalog = cluster.catalog();
            let now = catalog.policies();
            (now.revision(), now.revision() > 0 && same_policies(&catalog, policies, catalog.version()))
        };
        if same {
            return Ok(applied(revision, false));
        }
        let command = Command::ApplyPolicies { revision: revision + 1, policies: policies.to_vec() };
        match cluster.propose(by, command).await {
            Ok(_) => {
                return Ok(applied(revision + 1, true));
            }
            // Another change came first. Compare again, because it may have been the same.
            Err(ProposalError::Refused(Refusal::Policy(_)))
                if attempt < ATTEMPTS && cluster.catalog().policies().revision() > revision =>
            {
                attempt += 1;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Whether the catalog differs from the file only because of the upgrade to version 8. The upgrade removes
/// the policies of vhosts that do not exist, and does not add the settings that version 7 ignored.
fn is_left_by_upgrade(catalog: &State, file: &[Policy]) -> bool {
    let present: Vec<Policy> = file.iter().filter(|policy| catalog.vhost(&policy.vhost).is_ok()).cloned().collect();
    !same_policies(catalog, file, catalog.version())
        && [(&present[..], catalog.version()), (&present, 7), (file, 7)]
            .into_iter()
            .any(|(policies, version)| same_policies(catalog, policies, version))
}

/// Whether the catalog has these policies, in the form in which that version stores them.
fn same_policies(catalog: &State, wanted: &[Policy], version: u32) -> bool {
    let sorted = |mut policies: Vec<Policy>| {
        policies.sort_by_key(|policy| (policy.vhost.clone(), policy.name.clone()));
        policies
    };
    sorted(catalog.policies().iter().cloned().collect())
        == sorted(wanted.iter().map(|policy| policy.clone().for_version(version)).collect())
}

/// Follows the file until the task is dropped. `memory` is the file in which the node records,
/// across restarts, what it last read. `alarm` receives the reason why the policy file is not in
/// force, or `None` if it is; the first check always sends one of them.
///
/// # Errors
/// If SIGHUP cannot be handled.
pub async fn watch(
    cluster: Arc<dyn Cluster>,
    path: PathBuf,
    memory: PathBuf,
    alarm: watch::Sender<Option<String>>,
) -> std::io::Result<()> {
    let mut hangup = signal(SignalKind::hangup())?;
    let mut follower = Follower::new(path, memory);
    let mut looked = false;
    loop {
        follower.look(&*cluster).await;
        let why = follower.why_not.as_ref().map(|why| format!("{ALARM}: {why}"));
        alarm.send_if_modified(|alarm| {
            let changed = *alarm != why || !looked;
            *alarm = why;
            changed
        });
        looked = true;
        if told(&mut hangup).await {
            tracing::info!(file = %follower.path.display(), "received SIGHUP, reloading the policy file");
            follower.told = true;
        }
    }
}

/// Waits until the next check is due; true if SIGHUP asked for it.
async fn told(hangup: &mut Signal) -> bool {
    tokio::select! {
        _ = hangup.recv() => true,
        () = tokio::time::sleep(POLL) => false,
    }
}

/// The state of the policy file.
struct Follower {
    path: PathBuf,
    memory: PathBuf,
    /// Its text at the last check, if it could be read.
    text: Option<String>,
    /// The hash of the text that was handled last; `None` if the data folder has no record of any.
    handled: Option<u64>,
    /// Whether to apply the file even if it has not changed.
    told: bool,
    /// Why the file is not in force, in one line.
    why_not: Option<String>,
    /// Whether the file was checked since the catalog removed orphaned policies.
    checked_after_upgrade: bool,
}

impl Follower {
    fn new(path: PathBuf, memory: PathBuf) -> Self {
        let handled = std::fs::read_to_string(&memory).ok().and_then(|text| u64::from_str_radix(text.trim(), 16).ok());
        Self { path, memory, text: None, handled, told: false, why_not: None, checked_after_upgrade: false }
    }

    /// Reads the file; `None` while it is being written.
    async fn settled(&mut self) -> Option<Result<String, SourceError>> {
        let read = read_text(&self.path);
        if read.as_ref().ok() == self.text.as_ref() {
            return Some(read);
        }
        let written = std::fs::metadata(&self.path).and_then(|data| data.modified());
        let age = written.ok().and_then(|written| written.elapsed().ok()).unwrap_or_default();
        tokio::time::sleep(SETTLED.saturating_sub(age)).await;
        let again = read_text(&self.path);
        let is_settled = read.ok() == again.as_ref().ok().cloned();
        is_settled.then(|| {
            self.text = again.as_ref().ok().cloned();
            again
        })
    }

    /// Applies the file if it has changed since it was last handled, and records whether it is in
    /// force.
    async fn look(&mut self, cluster: &dyn Cluster) {
        let Some(read) = self.settled().await else { return };
        let parsed = read.map_err(PolicyFileError::from).and_then(|text| {
            let hash = hash(&text);
            Ok((file::parse(&self.path, text)?, hash))
        });
        match parsed {
            Ok((file, hash)) => self.follow(cluster, &file, hash).await,
            Err(error) => {
                let said = error.to_string();
                let mut lines = said.lines();
                let mut why = lines.next().unwrap_or_default().to_owned();
                if let more @ 1.. = lines.count() {
                    why.push_str(&format!(" (and {more} more)"));
                }
                if self.note(why) {
                    let file = self.path.display();
                    tracing::error!(%file, "the policy file has errors; policies are unchanged:\n{said}");
                }
            }
        }
    }

    async fn follow(&mut self, cluster: &dyn Cluster, file: &PolicyFile, hash: u64) {
        let path = self.path.display().to_string();
        let never_any = cluster.catalog().policies().revision() == 0;
        let is_upgraded = cluster.catalog().deletes_policies_with_vhost();
        let must_restore = is_upgraded
            && !self.checked_after_upgrade
            && self.handled == Some(hash)
            && is_left_by_upgrade(&cluster.catalog(), &file.policies);
        if must_restore || self.told || self.handled.map_or(never_any, |handled| handled != hash) {
            match apply(cluster, events::BROKER, &file.policies).await {
                Ok(applied) => {
                    let notes = advice::warnings(&file.policies).into_iter().chain(applied.warnings);
                    notes.for_each(|warning| tracing::warn!(file = path, "{warning}"));
                    file.notes.iter().for_each(|note| tracing::info!(file = path, "{note}"));
                    let (revision, policies) = (applied.revision, applied.policies);
                    tracing::info!(file = path, revision, policies, changed = applied.changed, "policies applied");
                }
                Err(error) => {
                    if self.note(format!("{path} is waiting for the catalog: {error}")) {
                        tracing::warn!(file = path, %error, "the policy file is waiting for the catalog");
                    }
                    return;
                }
            }
        }
        self.told = false;
        self.checked_after_upgrade = is_upgraded;
        if self.handled != Some(hash) {
            self.remember(hash);
        }
        let (revision, same) = {
            let catalog = cluster.catalog();
            (catalog.policies().revision(), same_policies(&catalog, &file.policies, catalog.version()))
        };
        if same {
            self.why_not = None;
        } else if self.note(format!("{path} differs from the policies in effect, revision {revision}")) {
            tracing::warn!(
                file = path,
                revision,
                "the policy file is not in effect: the cluster has different policies, and the file has not \
                 changed since this node read it; send SIGHUP or run `warren policy apply` to apply it"
            );
        }
    }

    /// Records why the file is not in force; true if the reason is new.
    fn note(&mut self, why: String) -> bool {
        let is_news = self.why_not.as_ref() != Some(&why);
        self.why_not = Some(why);
        is_news
    }

    fn remember(&mut self, hash: u64) {
        self.handled = Some(hash);
        if let Err(error) = std::fs::write(&self.memory, format!("{hash:016x}\n")) {
            tracing::warn!(file = %self.memory.display(), %error, "cannot record which policy file was read");
        }
    }
}

fn hash(text: &str) -> u64 {
    let mut hasher = FxHasher::default();
    hasher.write(text.as_bytes());
    hasher.finish().max(1)
}

/// The file in the data folder in which a node records what it read from the policy file.
#[must_use]
pub fn memory(data: &Path) -> PathBuf {
    data.join("policy-file.seen")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::fake::FakeCluster;
    use warren_broker::ports::CatalogAccess as _;

    fn text(name: &str) -> String {
        format!("[[policy]]\nname = {name:?}\npattern = \"\"\nmode = \"mirror\"\n")
    }

    struct Place(tempfile::TempDir);

    impl Place {
        fn new() -> Self {
            Self(tempfile::tempdir().unwrap())
        }

        fn follower(&self) -> Follower {
            Follower::new(self.0.path().join("policy.toml"), memory(self.0.path()))
        }

        fn write(&self, text: &str) {
            std::fs::write(self.0.path().join("policy.toml"), text).unwrap();
        }
    }

    fn in_force(cluster: &FakeCluster) -> (u64, Vec<String>) {
        let catalog = cluster.catalog();
        (catalog.policies().revision(), catalog.policies().iter().map(|policy| policy.name.clone()).collect())
    }

    #[tokio::test(start_paused = true)]
    async fn a_changed_file_is_applied_once() {
        let cluster = FakeCluster::new();
        let place = Place::new();
        place.write(&text("a"));
        let mut follower = place.follower();
        follower.look(&cluster).await;
        follower.look(&cluster).await;
        assert_eq!(in_force(&cluster), (1, vec!["a".to_owned()]));
        place.write(&text("b"));
        follower.look(&cluster).await;
        assert_eq!(in_force(&cluster), (2, vec!["b".to_owned()]));
        assert_eq!(follower.why_not, None);
    }

    #[tokio::test(start_paused = true)]
    async fn policies_of_the_file_outlive_their_vhost_and_the_upgrade() {
        let cluster = FakeCluster::new();
        cluster.agree(&Command::RaiseVersion { to: 7 });
        // A policy with the same name was set over HTTP before.
        let key = crate::policies::key("/", "a", false);
        cluster.agree(&Command::SetParameter { key, value: "{}".to_owned() });
        let place = Place::new();
        place.write(&[text("a"), text("b"), "vhost = \"future\"\n".to_owned()].concat());
        let mut follower = place.follower();
        follower.look(&cluster).await;
        cluster.agree(&Command::RaiseVersion { to: 8 });
        assert_eq!(in_force(&cluster).1, ["a"]);
        follower.look(&cluster).await;
        cluster.agree(&Command::DeleteVhost { name: "/".to_owned() });
        follower.look(&cluster).await;
        assert_eq!(in_force(&cluster).1, ["a", "b"]);
        assert_eq!(follower.why_not, None);
    }

    /// An incomplete text may end after a whole table, and so be valid.
    #[tokio::test(start_paused = true)]
    async fn a_file_that_is_being_written_is_left_alone() {
        let cluster = FakeCluster::new();
        let place = Place::new();
        let both = [text("a"), text("b")].concat();
        place.write(&both);
        let mut follower = place.follower();
        follower.look(&cluster).await;
        place.write(&text("a"));
        tokio::join!(follower.look(&cluster), async { place.write(&both) });
        assert_eq!(in_force(&cluster).0, 1, "there was one policy for a moment only");
        place.write(&text("a"));
        follower.look(&cluster).await;
        assert_eq!(in_force(&cluster), (2, vec!["a".to_owned()]));
    }

    #[tokio::test(start_paused = true)]
    async fn an_empty_file_takes_nothing_away_and_is_told_of() {
        let cluster = FakeCluster::new();
        let place = Place::new();
        place.write(&text("a"));
        let mut follower = place.follower();
        follower.look(&cluster).await;
        for empty in ["", "# nothing\n"] {
            place.write(empty);
            follower.look(&cluster).await;
            assert_eq!(in_force(&cluster), (1, vec!["a".to_owned()]));
            assert!(follower.why_not.as_ref().is_some_and(|why| why.contains("the file is empty")));
        }
        place.write("policy = []\n");
        follower.look(&cluster).await;
        assert_eq!((in_force(&cluster), follower.why_not), ((2, Vec::new()), None));
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_with_the_same_file_do_not_fight() {
        let cluster = FakeCluster::new();
        let (here, there) = (Place::new(), Place::new());
        here.write(&text("a"));
        there.write(&text("a"));
        here.follower().look(&cluster).await;
        there.follower().look(&cluster).await;
        assert_eq!(in_force(&cluster).0, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_file_of_a_restarted_node_does_not_come_back() {
        let cluster = FakeCluster::new();
        let place = Place::new();
        place.write(&text("old"));
        place.follower().look(&cluster).await;
        let newer = file::parse(Path::new("x"), text("newer")).unwrap().policies;
        assert!(apply(&cluster, "guest", &newer).await.unwrap().changed);
        let mut restarted = place.follower();
        restarted.look(&cluster).await;
        assert_eq!(in_force(&cluster).1, ["newer"]);
        assert!(restarted.why_not.as_ref().is_some_and(|why| why.contains("differs from the policies in effect")));
        restarted.told = true;
        restarted.look(&cluster).await;
        assert_eq!((in_force(&cluster).1, restarted.why_not), (vec!["old".to_owned()], None));
    }

    /// A new node, or one with an emptied disk, does not know which policies are newer.
    #[tokio::test(start_paused = true)]
    async fn a_node_that_joins_leaves_the_policies_as_they_are() {
        let cluster = FakeCluster::new();
        let (first, joining) = (Place::new(), Place::new());
        first.write(&text("new"));
        first.follower().look(&cluster).await;
        joining.write(&text("old"));
        let mut follower = joining.follower();
        follower.look(&cluster).await;
        assert_eq!(in_force(&cluster).1, ["new"]);
        assert!(follower.why_not.is_some());
        joining.write(&text("newest"));
        joining.follower().look(&cluster).await;
        assert_eq!(in_force(&cluster).1, ["newest"], "it has changed since the node first read it");
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_with_a_mistake_changes_nothing() {
        let cluster = FakeCluster::new();
        let place = Place::new();
        place.write(&text("a"));
        let mut follower = place.follower();
        follower.look(&cluster).await;
        place.write("[[policy]]\nnmae = 1\n");
        follower.look(&cluster).await;
        assert!(follower.why_not.as_ref().is_some_and(|why| why.contains("policy.toml:1:1")), "{:?}", follower.why_not);
        std::fs::remove_file(place.0.path().join("policy.toml")).unwrap();
        follower.look(&cluster).await;
        assert_eq!(in_force(&cluster), (1, vec!["a".to_owned()]));
        place.write(&text("b"));
        follower.look(&cluster).await;
        assert_eq!(in_force(&cluster), (2, vec!["b".to_owned()]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_catalog_that_cannot_answer_is_asked_again() {
        let cluster = FakeCluster::new();
        let place = Place::new();
        place.write(&text("a"));
        let mut follower = place.follower();
        cluster.answer(false);
        follower.look(&cluster).await;
        assert_eq!(in_force(&cluster).0, 0);
        cluster.answer(true);
        follower.look(&cluster).await;
        assert_eq!(in_force(&cluster).0, 1);
    }
}
