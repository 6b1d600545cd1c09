//! One answer for concurrent requests. Listing very many queues is expensive, so clients that wait
//! at the same time share the result.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Mutex;
use tokio::time::Instant;

/// The last answer and the time at which its computation began. It is kept only while somebody
/// waits for an answer.
#[derive(Debug)]
pub(super) struct Common<T> {
    last: Mutex<Option<(Instant, T)>>,
    asking: AtomicUsize,
}

impl<T> Default for Common<T> {
    fn default() -> Self {
        Self { last: Mutex::new(None), asking: AtomicUsize::new(0) }
    }
}

impl<T: Clone> Common<T> {
    /// Returns the result of `make`, or another caller's result if its computation began after this
    /// call.
    pub(super) async fn get(&self, make: impl Future<Output = T>) -> T {
        let asked = Instant::now();
        let _asking = Asking::new(self);
        let mut last = self.last.lock().await;
        if let Some((_, answer)) = last.as_ref().filter(|(began, _)| *began >= asked) {
            return answer.clone();
        }
        let began = Instant::now();
        let answer = make.await;
        *last = Some((began, answer.clone()));
        answer
    }
}

/// A waiting caller. The last one to leave drops the answer, which can be large.
struct Asking<'a, T>(&'a Common<T>);

impl<'a, T> Asking<'a, T> {
    fn new(common: &'a Common<T>) -> Self {
        common.asking.fetch_add(1, Ordering::AcqRel);
        Self(common)
    }
}

impl<T> Drop for Asking<'_, T> {
    fn drop(&mut self) {
        if self.0.asking.fetch_sub(1, Ordering::AcqRel) == 1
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

    /// The second caller does not get the first answer, which may lack a change that it has to see.
    #[tokio::test(start_paused = true)]
    async fn whoever_asks_meanwhile_shares_the_next_answer() {
        let (common, made) = (Arc::new(Common::default()), Arc::new(AtomicU32::new(0)));
        let ask = |after: u64| {
            let (common, made) = (Arc::clone(&common), Arc::clone(&made));
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(after)).await;
                let make = async {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    made.fetch_add(1, Ordering::Relaxed)
                };
                common.get(make).await
            })
        };
        let asked = [ask(0), ask(10), ask(20), ask(30), ask(500)];
        let mut answers = Vec::new();
        for asked in asked {
            answers.push(asked.await.ok());
        }
        assert_eq!(answers, [Some(0), Some(1), Some(1), Some(1), Some(2)]);
        assert!(common.last.lock().await.is_none(), "kept for nobody");
    }
}
