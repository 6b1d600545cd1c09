//! Runs openraft's storage test suite, and tests the races that it omits, such as a snapshot that is built while
//! another is installed.
#![allow(clippy::unwrap_used)]

use std::io::Cursor;
use std::sync::Arc;

use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::testing::{StoreBuilder, Suite};
use openraft::{CommittedLeaderId, RaftSnapshotBuilder};
use tempfile::TempDir;
use warren_catalog::State;
use warren_trust::Trust;
use warren_types::Process;

use super::log::{Log, STATE, family};
use super::machine::Machine;
use super::snapshots::pack;
use super::{LogId, SnapshotMeta, StorageError, TypeConfig};
use crate::config::{MembershipConfig, Timing};
use crate::core::{Core, Parts};
use crate::identity::Identity;
use crate::peers::Peers;
use crate::propose::Proposals;

struct Builder;

impl StoreBuilder<TypeConfig, Log, Machine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, Log, Machine), StorageError> {
        let dir = tempfile::tempdir().unwrap();
        let database = warren_store::open(dir.path(), &warren_store::Options::new("suite")).unwrap();
        let address = "127.0.0.1:1".parse().unwrap();
        let config = MembershipConfig {
            node_name: "suite".to_owned(),
            cluster_name: "suite".to_owned(),
            public_name: String::new(),
            joins_only: false,
            former_peers: Vec::new(),
            seeds: Vec::new(),
            expected_size: 1,
            founders: Vec::new(),
            listen: address,
            advertise: None,
            peer_address: address,
            zone: String::new(),
            amqp_address: String::new(),
            http_address: String::new(),
            listeners: Vec::new(),
            version: String::new(),
            trust: Trust::everybody(),
            timing: Timing::default(),
            balancing: Default::default(),
        };
        let process =
            Process { node: database.node(), incarnation: database.incarnation(), boot: database.next_boot().unwrap() };
        let core = Core::new(Parts {
            config,
            identity: Identity::new(process, address),
            database: database.clone(),
            peers: Arc::new(Peers::new(process.node, None, Trust::everybody(), Timing::default().lease)),
            proposals: Proposals::new().0,
        });
        Ok((dir, Log::new(database), Machine::load(Arc::new(core))?))
    }
}

#[test]
fn openraft_storage_suite_passes() {
    Suite::test_all(Builder).unwrap();
}

fn entry(index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(1, 1), index)
}

async fn install(machine: &mut Machine, index: u64) {
    let meta = SnapshotMeta { last_log_id: Some(entry(index)), ..SnapshotMeta::default() };
    let data =
        Box::new(Cursor::new(pack(&State::default(), &super::history::History::after(meta.last_log_id)).unwrap()));
    machine.install_snapshot(&meta, data).await.unwrap();
}

#[tokio::test]
async fn an_older_snapshot_never_replaces_a_newer_one() {
    let (_dir, _, mut machine) = Builder.build().await.unwrap();
    install(&mut machine, 3).await;
    let mut late = machine.get_snapshot_builder().await;
    install(&mut machine, 8).await;
    late.build_snapshot().await.unwrap();
    let last = machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(last.meta.last_log_id, Some(entry(8)));
}

#[tokio::test]
async fn the_log_is_kept_until_a_snapshot_on_disk_covers_it() {
    let (_dir, log, mut machine) = Builder.build().await.unwrap();
    let mut log = log.with_purge_limit(machine.covered());
    install(&mut machine, 3).await;
    log.purge(entry(3)).await.unwrap();
    // The snapshot that would cover the next purge is never saved.
    drop(machine);
    log.purge(entry(8)).await.unwrap_err();
    assert_eq!(log.get_log_state().await.unwrap().last_purged_log_id, Some(entry(3)));
}

/// A node that took a damaged row for a missing one could vote twice, or forget a committed entry.
#[tokio::test]
async fn a_damaged_vote_or_entry_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let database = warren_store::open(dir.path(), &warren_store::Options::new("suite")).unwrap();
    let mut log = Log::new(database.clone());
    let db = database.rocksdb();
    db.put_cf(family(db, STATE).unwrap(), "vote", [0xff]).unwrap();
    db.put_cf(family(db, "raft-log").unwrap(), 1_u64.to_be_bytes(), [0xff]).unwrap();
    log.read_vote().await.unwrap_err();
    log.get_log_state().await.unwrap_err();
    log.entries(0, 2, usize::MAX).unwrap_err();
    log.is_pristine().unwrap_err();
}
