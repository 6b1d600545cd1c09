//! The wire format between nodes: the code generated from the `.proto` files, and the conversions of queue messages.

#[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all)]
pub mod link {
    //! `proto/link.proto`: the messages of queues.
    tonic::include_proto!("warren.link");
}

#[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all)]
pub mod catalog {
    //! `proto/catalog.proto`: Raft, proposals and leases of the catalog.
    tonic::include_proto!("warren.catalog");
}

pub mod direct;
pub mod messages;
mod protobuf;
mod reading;
mod recent;
pub mod subscribers;
mod table;
pub mod turns;
