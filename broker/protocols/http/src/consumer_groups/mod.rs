//! Consumer groups as operators see them. A group is the set of positions with one name in the streams of a virtual
//! host, whichever protocol stored them.
//!
//! - `report.rs`: each node's part of a listing, and the groups that the parts add up to
//! - `offsets.rs`: resets and deletes a group's offsets

mod offsets;
mod report;

pub(crate) use offsets::{GroupError, delete, reset, select};
pub(crate) use report::{Filter, Report, assemble, bounds};
