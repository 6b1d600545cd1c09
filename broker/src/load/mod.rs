//! A load generator for any AMQP 0-9-1 broker, used by `warren bench` and by drills. Of the
//! broker's code it uses only the client.
//!
//! Each publisher and consumer is a task with one connection and one channel. It reads and writes
//! in batches, and counts once per batch where it can. Each body carries a [`Stamp`], from which
//! the consumer detects loss, duplicates and disorder, and measures latency. Latencies count from
//! when a message *should* have been sent, so that a stalled broker cannot hide behind a stalled
//! sender.

mod consumer;
mod error;
mod meter;
mod mover;
mod pace;
mod places;
mod publisher;
mod run;
mod stamp;
mod tally;
mod topology;

pub use consumer::{Consumer, ConsumerOutcome, ConsumerPlan};
pub use error::LoadError;
pub use meter::{Counts, Gap, Latencies, Quantiles, Shared};
pub use mover::{Moved, Mover, MoverPlan};
pub use pace::Pace;
pub use publisher::{Publisher, PublisherOutcome, PublisherPlan};
pub use run::{Extent, Report, Workload, outcome};
pub use stamp::{Bodies, STAMP_SIZE, Stamp};
pub use tally::{Bits, Missing, Seen, Tally};
pub use topology::Topology;

use std::time::Duration;

use tokio::time::timeout;
use warren_amqp_client::{Client, ClientError, Manner, PATIENCE, Uri};

/// Connects without heartbeats unless the URI asks for them, since the generator runs only for a
/// while. A client with heartbeats wants to notice a silent broker soon, so it does not wait long
/// for a connection either.
async fn connect(uri: &Uri) -> Result<Client, ClientError> {
    let manner = Manner { product: "warren load generator", name: None, heartbeat: 0, patience: PATIENCE };
    let connecting = Client::connect(uri, &manner);
    let Some(heartbeat) = uri.heartbeat.filter(|seconds| *seconds > 0) else { return connecting.await };
    let silence = Duration::from_secs(2 * u64::from(heartbeat));
    let late = |_| Err(ClientError::Late { uri: uri.clone().into(), what: "connection", silence });
    timeout(silence, connecting).await.unwrap_or_else(late)
}
