//! A load generator for any AMQP 0-9-1, AMQP 1.0, STOMP or MQTT broker, used by `warren bench` and by
//! drills. Of the broker's code it uses only the clients and codecs.
//!
//! Each publisher and consumer is a task with one connection and one channel. It reads and writes
//! in batches, and counts once per batch where it can. Each body carries a [`Stamp`], from which
//! the consumer detects loss, duplicates and reordering, and measures latency. Latencies count from
//! when a message *should* have been sent, so that a stalled broker cannot hide behind a stalled
//! sender.

mod consumer;
mod deliveries;
mod endpoints;
mod error;
mod fan_out;
mod fleet;
mod groups;
mod meter;
mod mover;
mod pace;
mod protocol;
mod publisher;
mod run;
mod stamp;
mod topology;

pub use consumer::{Consumer, ConsumerOutcome, ConsumerPlan};
pub use deliveries::{BitSet, Deliveries, Missing, Seen};
pub use error::LoadError;
pub use fan_out::{FanOut, FanOutReport};
pub use fleet::{Fleet, FleetPlan, FleetReport};
pub use groups::Groups;
pub use meter::{Counts, Gap, Latencies, Quantiles, Shared};
pub use mover::{Moved, Mover, MoverPlan};
pub use pace::Pace;
pub use protocol::{Protocol, Received, Receiver, Sender};
pub use publisher::{LoadPublisher, PublisherOutcome, PublisherPlan};
pub use run::{Extent, Report, Workload, outcome};
pub use stamp::{Bodies, STAMP_SIZE, Stamp};
pub use topology::Topology;

use std::pin::Pin;

/// A future of this crate. It is boxed because an `async fn` is compiled in the crate that awaits it,
/// and callers may be optimized for size, which would slow the generator down.
pub type LoadFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, LoadError>> + Send + 'a>>;
