//! Makes the commands of a connection take effect in the order of their frames.
//!
//! Links run their operations independently, so a publish could overtake the binding that it needs. A frame that starts a
//! command therefore waits until the earlier operations of all links have taken effect, and no input is read meanwhile.

use std::time::Duration;

use rustc_hash::FxHashMap;
use tokio::time::Instant;
use warren_amqp10::Body;

/// How long one link can delay the others. This is longer than a failover, and an operation that takes even longer must not
/// stop the links whose queues are available.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The frames that must wait for a link's operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delays {
    /// A consumer is detaching. The next consumer must find its messages requeued.
    Attaches,
    /// The operation may change the result of an attach, a publish or a management request.
    Commands,
}

/// The links whose operations have not taken effect, by the number of their channel, with the end of their timeout.
#[derive(Debug, Default)]
pub(crate) struct Order(FxHashMap<u16, (Delays, Instant)>);

impl Order {
    /// Records which frames must wait for a link from now on.
    #[inline]
    pub(crate) fn set(&mut self, link: u16, delays: Option<Delays>) {
        match delays {
            Some(delays) => self.0.entry(link).or_insert_with(|| (delays, Instant::now() + TIMEOUT)).0 = delays,
            None if self.0.is_empty() => {}
            None => _ = self.0.remove(&link),
        }
    }

    /// The time until which this frame waits at most; `None` if it may be processed now.
    #[inline]
    pub(super) fn delay(&self, frame: &Body) -> Option<Instant> {
        let applies = |delays| match frame {
            Body::Attach(_) => true,
            Body::Transfer(..) => delays == Delays::Commands,
            _ => false,
        };
        let end = self.0.values().filter(|(delays, _)| applies(*delays)).map(|(_, end)| *end).max();
        end.filter(|end| *end > Instant::now())
    }
}
