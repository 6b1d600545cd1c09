//! The child processes: one performs a run under faults, and another checks the resulting directory.

use std::fs::File;
use std::io::{IoSlice, Write};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use warren_store::{Database, LogStore, MemoryStore, Options, StoreError, StoredQueue, open};
use warren_types::QueueId;

use super::trace::{WRITER, attach};
use super::workload::{Action, Run, save_log};
use crate::segments::{append, large};
use crate::{all, entry};

/// Small memtables and segments make a short workload flush, compact and start segments.
fn start(data: &Path) -> Result<Arc<Database>, StoreError> {
    let store = open(data, &Options { segment_bytes: 128 << 10, memtable_bytes: 128 << 10, ..Options::new("a") })?;
    store.allow_format_4();
    Ok(store)
}

/// Performs the actions up to the first error. Startup and each action add a line to the writer's trace: `ok` with the
/// synced sequence number, or `failed`.
pub(super) fn work(directory: &Path, run: &Run, threads: &[&str], inject: Option<&str>) {
    let data = directory.join("data");
    let reports = File::options().create(true).append(true).open(directory.join(WRITER)).unwrap();
    let report = |result: Result<u64, &StoreError>| {
        let line = result.map_or_else(|error| format!("failed {error}\n"), |vouched| format!("ok {vouched}\n"));
        // No fault is injected into `writev`.
        assert_eq!((&reports).write_vectored(&[IoSlice::new(line.as_bytes())]).unwrap(), line.len());
        result.is_ok()
    };
    let trace = |thread: &&str| attach(thread, inject, &directory.join(thread));
    threads.iter().filter(|thread| **thread == WRITER).for_each(trace);
    let store = start(&data).and_then(|store| store.next_boot().map(|_| store));
    report(store.as_ref().map(|store| store.vouched()));
    let Ok(store) = store else { return };
    threads.iter().filter(|thread| **thread != WRITER).for_each(trace);
    for action in &run.actions {
        let result = perform(&store, action, &data).map(|()| store.vouched());
        if !report(result.as_ref().copied()) || matches!(action, Action::Close) {
            return;
        }
    }
    // The next run has to recover.
    std::mem::forget(store);
}

fn perform(store: &Database, action: &Action, data: &Path) -> Result<(), StoreError> {
    match action {
        Action::Commit(batch) => store.commit(batch)?,
        Action::Write(batch) => store.write(batch)?,
        Action::Sync => store.sync()?,
        Action::Stage(entry) => store.stage(entry)?,
        Action::ExpectReads => store.expect_reads(),
        Action::Pause(time) => std::thread::sleep(*time),
        Action::SaveLog => save_log(data),
        Action::Close => store.close()?,
    }
    Ok(())
}

fn contents(store: &dyn LogStore) -> Vec<(StoredQueue, Vec<(u64, Bytes)>)> {
    store.recover().unwrap().into_iter().map(|stored| (stored.clone(), all(store, stored.queue))).collect()
}

/// Checks that the store has the `acknowledged` actions, has the `pending` one entirely or not at all, and is writable.
/// A process crash loses no acknowledged write, even without a sync.
pub(super) fn check<'a>(
    directory: &Path,
    acknowledged: impl Iterator<Item = &'a Action>,
    pending: Option<&Action>,
    vouched: u64,
) {
    let data = directory.join("data");
    let model = MemoryStore::new();
    acknowledged.for_each(|action| model.write(action.batch()).unwrap());
    let store = start(&data).unwrap();
    store.check_age(vouched).unwrap();
    if let Some(pending) = pending.filter(|_| contents(&*store) != contents(&model)) {
        model.write(pending.batch()).unwrap();
    }
    let compare = |store: &Database, when: &str| {
        assert_eq!(store.recover().unwrap(), model.recover().unwrap(), "{when}");
        assert!(contents(store) == contents(&model), "entries differ {when}");
    };
    compare(&store, "after the recovery");
    for (index, entry) in [(1, large(1)), (2, entry(2))] {
        let batch = append(QueueId(99), index, entry);
        store.commit(&batch).and_then(|()| model.write(&batch)).unwrap();
    }
    drop(store);
    let store = start(&data).unwrap();
    store.check_age(vouched).unwrap();
    compare(&store, "after further commits and a restart");
}
