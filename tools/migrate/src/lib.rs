//! `warren migrate`: moves everything from a running RabbitMQ to a Warren cluster, messages
//! included. It can be interrupted at any point, and resumes when it is run again.
//!
//! - `definitions.rs`: what RabbitMQ exports; `import.rs`: imports it into the cluster;
//!   `policies.rs`: writes its policies to a policy file
//! - `messages.rs`: moves messages, with one shovel per queue that ends when the queue is empty
//! - `journal.rs`: how many messages there were at first, to check the result after any number of
//!   interruptions
//!
//! A message leaves RabbitMQ only when Warren has confirmed it, so the queues themselves hold the
//! state of the move. An interruption in between can duplicate messages, but never lose them.
//!
//! [`kafka`] is the migration from Kafka, which copies instead of moving.

mod definitions;
mod import;
mod journal;
pub mod kafka;
mod messages;
mod policies;

pub use definitions::Definitions;
pub use import::Import;
pub use journal::{Copied, Journal, QueueCount};
pub use messages::{Move, Progress, Task, Verdict, lengths};
pub use policies::policy_file;

/// Definitions that could not be migrated, each with the reason.
#[derive(Debug, Default)]
pub struct Problems(Vec<String>);

impl Problems {
    /// Adds a problem.
    pub fn add(&mut self, problem: impl Into<String>) {
        self.0.push(problem.into());
    }

    /// All of them.
    #[must_use]
    pub fn all(&self) -> &[String] {
        &self.0
    }
}

/// Why a migration failed.
#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    /// An AMQP connection failed.
    #[error(transparent)]
    Amqp(#[from] warren_amqp_client::ClientError),
    /// A request to the cluster's HTTP API failed.
    #[error(transparent)]
    Http(#[from] warren_http_client::ClientError),
    /// A migration from Kafka cannot continue.
    #[error(transparent)]
    Kafka(#[from] kafka::Error),
    /// The journal cannot be read or written, or belongs to another migration.
    #[error("{}: {reason}", path.display())]
    Journal {
        /// The journal's file.
        path: std::path::PathBuf,
        /// The cause.
        reason: String,
    },
}
