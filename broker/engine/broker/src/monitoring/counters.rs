//! Counters of client activity since the node started. Connections and channels keep their own
//! counts and add them to the node's once per turn, so that messages touch no shared counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;

/// Defines the counters, and the operations that visit each of them.
macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Counts of messages, and of connections, channels, consumers and queues.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Counters {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl std::iter::Sum for Counters {
            fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
                parts.fold(Self::default(), |total, part| Self { $($name: total.$name + part.$name,)* })
            }
        }

        /// The sums of the counters of many connections, including closed ones.
        #[derive(Debug, Default)]
        pub struct SharedCounters {
            $($name: AtomicU64,)*
        }

        impl SharedCounters {
            /// Adds a connection's counts and resets them.
            pub fn take(&self, counters: &mut Counters) {
                $(if counters.$name > 0 {
                    self.$name.fetch_add(std::mem::take(&mut counters.$name), Relaxed);
                })*
            }

            /// The current sums.
            #[must_use]
            pub fn sum(&self) -> Counters {
                Counters { $($name: self.$name.load(Relaxed),)* }
            }
        }
    };
}

counters! {
    /// Connections that were opened to a vhost.
    connections,
    /// Connections that were closed.
    connections_closed,
    /// Channels opened.
    channels,
    /// Channels closed.
    channels_closed,
    /// Consumers that were started.
    consumers,
    /// Consumers that have ended.
    consumers_closed,
    /// Messages published.
    published,
    /// Messages published in confirm mode.
    to_confirm,
    /// Messages routed, counted once per destination.
    routed,
    /// Channels that have published something.
    publishers,
    /// Channels that have published and are closed.
    publishers_closed,
    /// Publishes confirmed to clients that asked for confirms.
    confirmed,
    /// Publishes refused to such clients (`basic.nack`).
    nacked,
    /// Mandatory messages that reached no queue.
    returned,
    /// Other messages that reached no queue.
    dropped,
    /// Messages delivered to consumers or by `basic.get`.
    delivered,
    /// Messages delivered to consumers without acknowledgements.
    delivered_no_ack,
    /// Messages fetched with `basic.get`.
    got,
    /// Messages fetched without acknowledgement.
    got_no_ack,
    /// How often `basic.get` found nothing.
    got_nothing,
    /// Deliveries of messages that may have been delivered before.
    redelivered,
    /// Messages acknowledged, or rejected without requeue.
    acked,
    /// Messages returned to their queues.
    requeued,
    /// Queues that clients declared, whether they existed before or not.
    queues_declared,
    /// Queues that these declarations created.
    queues_created,
    /// Queues that clients deleted.
    queues_deleted,
}

impl Counters {
    /// The number of current consumers.
    #[must_use]
    pub fn open_consumers(&self) -> u64 {
        // Shared counters are read one at a time, so the second can be ahead of the first.
        self.consumers.saturating_sub(self.consumers_closed)
    }

    /// The number of open channels that have published.
    #[must_use]
    pub fn open_publishers(&self) -> u64 {
        self.publishers.saturating_sub(self.publishers_closed)
    }
}

/// Counts the messages that clients of this node publish to one exchange.
#[derive(Debug, Default)]
pub struct ExchangeCounters {
    /// Messages published.
    pub published: AtomicU64,
    /// Messages routed, counted once per destination.
    pub routed: AtomicU64,
}

/// By vhost and name.
type Exchanges = FxHashMap<(String, String), Arc<ExchangeCounters>>;

/// The counters of all exchanges since the node started.
#[derive(Debug, Default)]
pub struct ExchangeStats(Mutex<Exchanges>);

impl ExchangeStats {
    /// The counters of one exchange. This takes a lock, so keep the result.
    pub fn of(&self, vhost: &str, exchange: &str) -> Arc<ExchangeCounters> {
        Arc::clone(self.0.lock().entry((vhost.to_owned(), exchange.to_owned())).or_default())
    }

    /// Drops the counters of a deleted exchange, so that a new one with its name starts at zero.
    pub fn remove(&self, vhost: &str, exchange: &str) {
        self.0.lock().remove(&(vhost.to_owned(), exchange.to_owned()));
    }

    /// Published and routed messages by vhost and name. Forgets exchanges that no longer exist.
    pub fn sums(&self, exists: impl Fn(&str, &str) -> bool) -> Vec<(String, String, u64, u64)> {
        let mut exchanges = self.0.lock();
        exchanges.retain(|(vhost, name), _| exists(vhost, name));
        let sums = exchanges.iter().map(|((vhost, name), counters)| {
            (vhost.clone(), name.clone(), counters.published.load(Relaxed), counters.routed.load(Relaxed))
        });
        sums.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_added_only_once() {
        let stats = SharedCounters::default();
        let mut local = Counters { published: 3, requeued: 1, ..Counters::default() };
        stats.take(&mut local);
        assert_eq!(local, Counters::default());
        local.published = 2;
        stats.take(&mut local);
        assert_eq!(stats.sum(), Counters { published: 5, requeued: 1, ..Counters::default() });
    }

    #[test]
    fn counters_of_a_deleted_exchange_are_removed() {
        let stats = ExchangeStats::default();
        stats.of("/", "a").published.fetch_add(2, Relaxed);
        stats.of("/", "b");
        assert_eq!(stats.sums(|_, name| name == "a"), [("/".to_owned(), "a".to_owned(), 2, 0)]);
        assert_eq!(stats.sums(|_, _| true).len(), 1);
    }
}
