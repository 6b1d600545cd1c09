//! An AMQP queue on the node that leads it: which messages are ready, who holds which, and in what
//! order consumers are served.
//!
//! Pure: no clock, disk or network. A message is represented by its offset, a number that grows in
//! the order of publishing. Its body, the log and the network are up to the caller. Any small
//! `Copy` type can be the key of a consumer.
//!
//! Memory: ready messages are kept as ranges, so a million consecutive ones cost as much as one. A
//! held message costs one small map entry, a consumer one struct and at most [`Window::messages`]
//! numbers. With message groups, each message that has a group costs 24 bytes, and each group about 80.

mod consumers;
mod credit;
mod groups;
mod lanes;
pub mod partition;
mod queue;
mod ready;
mod requeued;
mod retry;
mod rules;
mod selections;
mod sizes;
pub mod stream;
mod timetable;
mod wait_list;

pub use consumers::{ExclusiveUse, ONLY_RESERVED, Options, Window};
pub use groups::Membership;
pub use queue::{Arrival, Contender, Counts, Delivered, GroupSummary, Holder, Leave, Queue, TopGroups, Violation};
pub use retry::Retry;
pub use rules::{DeadLetter, Deduplicate, KeyCompaction, Kind, Once, Overflow, Reason, Rules};
pub use selections::SelectionId;
pub use timetable::MAX_DUE;
