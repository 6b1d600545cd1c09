//! One result for concurrent requests. Listing very many queues is expensive, so clients that wait
//! at the same time share the result.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Mutex;
use tokio::time::Instant;

/// The last result and the time at which its computation began. It is kept only while a caller
/// waits for a result.
#[derive(Debug)]
pub(crate) struct Coalesced<T> {
    last: Mutex<Option<(Instant, T)>>,
    waiters: AtomicUsize,
}

impl<T> Default for Coalesced<T> {
    fn default() -> Self {
        Self { last: Mutex::new(None), waiters: AtomicUsize::new(0) }
    }
}

impl<T: Clone> Coalesced<T> {
    /// Returns the result of `make`, or another caller's result if its computation began after this
    /// call.
    pub(crate) async fn get(&self, make: impl Future<Output = T>) -> T {
        let asked = Instant::now();
        let _waiter = Waiter::new(self);
        let mut last = self.last.lock().await;
        if let Some((_, result)) = last.as_ref().filter(|(began, _)| *began >= asked) {
            return result.clone();
        }
        let began = Instant::now();
        let result = make.await;
        *last = Some((began, result.clone()));
        result
    }
}

/// A waiting caller. The last one to leave drops the result, which can be large.
struct Waiter<'a, T>(&'a Coalesced<T>);

impl<'a, T> Waiter<'a, T> {
    fn new(shared: &'a Coalesced<T>) -> Self {
        shared.waiters.fetch_add(1, Ordering::AcqRel);
        Self(shared)
    }
}

impl<T> Drop for Waiter<'_, T> {
    fn drop(&mut self) {
        if self.0.waiters.fetch_sub(1, Ordering::AcqRel) == 1
            && let Ok(mut last) = self.0.last.try_lock()
        {
            *last = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use super::*;

    /// The second caller does not get the first result, which may lack a change that it has to see.
    #[tokio::test(start_paused = true)]
    async fn concurrent_callers_share_the_next_result() {
        let shared = Arc::new(Coalesced::default());
        let made = Arc::new(AtomicU32::new(0));
        let ask = |after: u64| {
            let shared = Arc::clone(&shared);
            let made = Arc::clone(&made);
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(after)).await;
                let make = async {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    made.fetch_add(1, Ordering::Relaxed)
                };
                shared.get(make).await
            })
        };
        let asked = [ask(0), ask(10), ask(20), ask(30), ask(500)];
        let mut answers = Vec::new();
        for asked in asked {
            answers.push(asked.await.ok());
        }
        assert_eq!(answers, [Some(0), Some(1), Some(1), Some(1), Some(2)]);
        assert!(shared.last.lock().await.is_none(), "kept for nobody");
    }
}
