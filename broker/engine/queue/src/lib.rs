//! A queue on the node that leads it: the ready messages, their holders, and the order in which consumers are served.
//!
//! The crate is pure: it uses no clock, disk or network. A message is represented by its offset, which grows in publish
//! order. The caller manages bodies, the log and the network. Any small `Copy` type can be the key of a consumer.
//!
//! Ready messages are kept as ranges, so a million consecutive ones take as much memory as one. A held message takes
//! one small map entry, and a consumer one struct and at most [`Window::messages`] numbers. With message groups, each
//! message that has a group takes 24 bytes, and each group about 80.

mod consumers;
mod credit;
mod groups;
mod lanes;
pub mod partition;
mod queue;
mod ready;
mod requeued;
mod retry;
mod returns;
mod rules;
mod selections;
mod sizes;
pub mod stream;
mod timetable;
mod wait_list;

pub use consumers::{ExclusiveUse, ONLY_RESERVED, Options, Window};
pub use groups::Membership;
pub use queue::{
    Arrival, Contender, Counts, Delivered, GroupSummary, Holder, Leave, Queue, TopGroups, Violation, Volume,
};
pub use retry::Retry;
pub use returns::{Cause, Returns};
pub use rules::{
    ArchiveRules, DeadLetter, DedupCache, ExchangeDedup, GroupRules, KeyCompaction, Kind, Overflow, Priorities,
    QueueDedup, Reason, RetentionMode, Rules, StreamRules,
};
pub use selections::SelectionId;
pub use timetable::MAX_DUE;
pub use warren_types::capability::{Capability, FORMAT_3, FORMAT_4, FORMAT_6};
