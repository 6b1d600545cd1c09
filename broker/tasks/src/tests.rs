use std::sync::{Mutex, mpsc};

use super::*;

static LOCK: Mutex<()> = Mutex::new(());

fn fail() {
    let _held = LOCK.lock();
    panic!("on purpose");
}

/// This is one test, because a process has one panic hook.
#[tokio::test]
async fn the_handler_sees_exactly_the_supervised_panics_before_they_unwind() {
    let (sender, panics) = mpsc::channel();
    on_panic(move |panic| {
        let is_locked = matches!(LOCK.try_lock(), Err(std::sync::TryLockError::WouldBlock));
        let _ = sender.send((panic, is_locked));
    });
    let names = || panics.try_iter().map(|(panic, _)| panic.task).collect::<Vec<_>>();
    let parent = || async {
        tokio::spawn(inherited(async { fail() })).await.unwrap_err();
        spawn_blocking(fail).await.unwrap_err();
        tokio::spawn(isolated(async { fail() })).await.unwrap_err();
    };

    spawn("task", async { fail() }).await.unwrap_err();
    let (panic, is_locked) = panics.try_recv().unwrap();
    assert!(is_locked);
    assert_eq!((panic.task, &*panic.message), ("task", "on purpose"));
    assert!(panic.location.starts_with(file!()), "{panic}");

    spawn("parent", parent()).await.unwrap();
    assert_eq!(names(), ["parent"; 2]);

    spawn("listener", isolated(parent())).await.unwrap();
    let aborted = spawn("aborted", std::future::pending::<()>());
    aborted.abort();
    aborted.await.unwrap_err();
    assert_eq!(names(), [""; 0]);

    spawn_thread("thread", fail).unwrap().join().unwrap_err();
    assert_eq!(names(), ["thread"]);

    supervise_this_thread("runtime");
    tokio::spawn(async { fail() }).await.unwrap_err();
    tokio::spawn(isolated(async { fail() })).await.unwrap_err();
    assert_eq!(names(), ["runtime"]);
}
