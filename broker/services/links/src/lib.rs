//! Links move messages between brokers, or within this one: shovels, federation, and the links of
//! multi-active sites. All are one mechanism with different plans. They speak AMQP 0-9-1 at both
//! ends, so they work with Warren and RabbitMQ alike. Either end of a shovel may speak AMQP 1.0 instead.
//!
//! - `plan.rs` describes what a link does; `shovel.rs` and `federation.rs` make plans from
//!   RabbitMQ's parameters, with `json.rs` in common; `sites.rs` plans the links of multi-active
//!   sites
//! - `planner.rs` plans the links that the catalog defines; `placement.rs` picks the node that
//!   runs each; `supervisor.rs` starts and stops them; `retirement.rs` ends one that was removed
//! - `subscription.rs` describes what a link wants from an exchange; `binder.rs` keeps the upstream bound accordingly,
//!   with the exchanges of `inlet.rs`; `buffer.rs` names and finds the link's queue there
//! - `link.rs` runs one link, and `run.rs` one of its connections: `source.rs` consumes, `target.rs` publishes, `flow.rs` keeps track
//!   of the messages in between, `retry.rs` keeps those that the target refused, `quarantine.rs` those that make it
//!   close the connection; `endpoints.rs` connects both ends and declares queues; `headers.rs` changes messages' headers;
//!   `stored.rs` passes them to this cluster in their stored form; `backoff.rs` times reconnects; `state.rs` reports the
//!   link's state
//! - `memory.rs` shares the node's memory between links; `spool.rs` moves the messages of a stalled one to disk
//! - `ends.rs` is the interface of both ends; `amqp10/` has the ends, messages and settings of AMQP 1.0
//! - `stream.rs` finds the offsets at which a link starts and ends in a stream; `position.rs` stores a shovel's progress
//! - `connector.rs` connects to a broker over the network, or to the one in this process
//! - `parameters.rs` checks runtime parameters before they are set; `authority.rs` limits a link to
//!   the rights of its owner
//!
//! A URI without a host refers to the local broker. The link then connects through an in-process socket pair, needs no
//! login, and is served like any other client.

mod amqp10;
mod authority;
mod backoff;
mod binder;
mod buffer;
mod connector;
mod endpoints;
mod ends;
mod error;
mod federation;
mod flow;
mod headers;
mod inlet;
mod json;
mod link;
mod memory;
mod parameters;
mod placement;
mod plan;
mod planner;
mod position;
mod quarantine;
mod retirement;
mod retry;
mod run;
mod shovel;
mod sites;
mod source;
mod spool;
mod state;
mod stored;
mod stream;
mod subscription;
mod supervisor;
mod target;

pub use connector::{Connector, OwnBroker};
pub use error::{LinkError, ParameterError, PlanError};
pub use federation::UPSTREAM;
pub use link::{Ended, run as run_link};
pub use memory::LinkMemory;
pub use parameters::{COMPONENTS, authorize, check, ignored_uri_parameters, unowned_across_vhosts};
pub use plan::{Authority, Federated, From, Kind, LinkKey, LinkPlan, Origin, To};
pub use planner::Cluster;
pub use shovel::COMPONENT as SHOVEL;
pub use state::{Condition, LinkState, Snapshot};
pub use subscription::Subscription;
pub use supervisor::{Links, supervise};
