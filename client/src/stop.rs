//! The stop signal for tasks: a flag that is set, or whose sender is dropped.

use tokio::sync::watch;

pub(crate) type Stopped = watch::Receiver<bool>;

pub(crate) fn is_stopped(stopped: &Stopped) -> bool {
    *stopped.borrow() || stopped.has_changed().is_err()
}

pub(crate) async fn until_stopped(stopped: &mut Stopped) {
    // An error means that the sender was dropped.
    let _ = stopped.wait_for(|stopped| *stopped).await;
}

/// Sleeps for `time`. Returns false if the stop signal interrupts the sleep.
pub(crate) async fn pause(time: std::time::Duration, stopped: &mut Stopped) -> bool {
    tokio::select! {
        () = tokio::time::sleep(time) => true,
        () = until_stopped(stopped) => false,
    }
}
