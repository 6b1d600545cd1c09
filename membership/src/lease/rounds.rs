//! Lets lease requests share a *round*, in which a majority confirms the Raft leader. A round costs a request to every
//! voter, so all nodes renew at the same tick of their wall clocks, and the leader briefly collects their requests.
//!
//! The clocks decide only how many requests share a round. A request never uses a round that began before it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::raft_leader::Denied;

/// The read index that a round has confirmed.
type Confirmed = Result<u64, Denied>;

/// The rounds of this node as the Raft leader.
#[derive(Default)]
pub(crate) struct Rounds {
    /// The round that has not begun yet.
    next: Mutex<Arc<OnceCell<Confirmed>>>,
    last_start: Mutex<Option<Instant>>,
}

impl Rounds {
    /// When the latest round began.
    pub(crate) fn last_start(&self) -> Option<Instant> {
        *self.last_start.lock()
    }

    /// The result of a round that begins after this call, and at most `delay` later. `confirm` runs that round, unless
    /// another caller's does.
    pub(crate) async fn join(&self, delay: Duration, confirm: impl Future<Output = Confirmed>) -> Confirmed {
        let round = Arc::clone(&self.next.lock());
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        let begin = || {
            let mut next = self.next.lock();
            // A caller that was cancelled may have begun this round already.
            if Arc::ptr_eq(&next, &round) {
                *next = Arc::default();
            }
            *self.last_start.lock() = Some(Instant::now());
            confirm
        };
        round.get_or_init(begin).await.clone()
    }
}

/// How long a request waits for others, if it arrives `since_tick` into the renewal period. Only requests near a tick
/// wait: for the default lease, those within 5 ms.
pub(crate) fn delay(period: Duration, since_tick: Duration) -> Duration {
    let window = period / 40;
    let until_tick = period.saturating_sub(since_tick);
    if until_tick <= window { until_tick + window } else { window.saturating_sub(since_tick) }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_shares_only_a_round_that_begins_after_it() {
        let rounds = &Rounds::default();
        let begun = &Cell::new(0);
        let request = |arrival| async move {
            sleep(Duration::from_millis(arrival)).await;
            let confirm = async {
                let number = begun.replace(begun.get() + 1);
                sleep(Duration::from_millis(50)).await;
                Ok(number)
            };
            let delay = delay(Duration::from_millis(200), Duration::from_millis(arrival % 200));
            rounds.join(delay, confirm).await.ok()
        };
        let numbers = tokio::join!(request(100), request(196), request(200), request(204), request(210));
        assert_eq!(numbers, (Some(0), Some(1), Some(1), Some(1), Some(2)));
    }
}
