//! Node leases (§6.7): with [`table`] the Raft leader tracks which nodes may hold one, and
//! [`keeper`] renews this node's. With [`rounds`], the renewals of all nodes share one confirmation by a majority.
//! [`extension`] lengthens all leases while the cluster is slow. The shared state is in [`own`] for this node's lease,
//! and in [`grants`] for the leader's side.

pub(crate) mod extension;
pub(crate) mod grants;
pub(crate) mod keeper;
pub(crate) mod own;
pub(crate) mod rounds;
pub(crate) mod table;
