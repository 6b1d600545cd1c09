//! Reliable messaging for applications, with Warren or any other AMQP 0-9-1 broker.
//!
//! ```no_run
//! use warren_client::{Broker, Message, Topology};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let broker = Broker::connect("amqp://guest:guest@localhost").await?;
//! broker.declare(&Topology::new().queue("orders")).await?;
//! broker.send(Message::to_queue("orders").json(&17)?).await?;
//!
//! let running = broker.consumer("orders").run(async |order| {
//!     println!("order {}", order.json::<u32>()?);
//!     Ok(())
//! });
//! running.stop().await;
//! # Ok(())
//! # }
//! ```
//!
//! - [`Broker::send`] returns once the broker has confirmed that a queue has accepted the message.
//! - An [`outbox`] sends a message if and only if a database transaction commits.
//! - An [`inbox`] lets a consumer process a message only once, even if it is delivered twice.
//!
//! # Features
//!
//! - `mysql`, `postgres`, `sqlite`: outboxes and inboxes in the application's database
//! - `redis`: an inbox in Redis
//! - `messagepack`, `protobuf`: body encodings in addition to JSON
//! - `metrics`: counters and histograms, reported to the application's `metrics` recorder

mod backoff;
mod body;
mod broker;
mod consumer;
pub mod inbox;
mod lease;
mod message;
mod nodes;
mod notice;
mod observe;
mod outage;
pub mod outbox;
pub mod prepared;
mod publisher;
#[cfg(feature = "redis")]
mod redis;
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
mod sql;
mod stop;
mod topology;
mod trace;

pub use backoff::Backoff;
pub use body::BodyError;
pub use broker::{Broker, ConnectError, Options, Stats};
pub use consumer::{Consumer, Failure, Running};
pub use lease::Lease;
pub use message::{Delivery, Message, MessageError};
pub use notice::{Notice, Outcome};
pub use prepared::{Decision, Prepared};
pub use publisher::SendError;
#[cfg(feature = "redis")]
pub use redis::RedisInbox;
#[cfg(feature = "mysql")]
pub use sql::mysql::MySql;
#[cfg(feature = "postgres")]
pub use sql::postgres::Postgres;
#[cfg(feature = "sqlite")]
pub use sql::sqlite::Sqlite;
pub use topology::Topology;

/// The database library of the features `mysql`, `postgres` and `sqlite`. It is re-exported so that applications can
/// use the same version.
#[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
pub use sqlx;

// Compiles the examples in docs/applications/rust.md.
#[cfg(all(doctest, feature = "postgres", feature = "sqlite"))]
#[doc = include_str!("../../docs/applications/rust.md")]
struct Page;

#[cfg(test)]
mod tests {
    #[test]
    fn the_page_for_applications_begins_with_the_example() {
        let page = include_str!("../../docs/applications/rust.md");
        assert!(page.contains(&format!("```rust,no_run\n{}```\n", include_str!("../examples/first.rs"))));
    }
}
