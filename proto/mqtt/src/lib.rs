//! The codec of MQTT 3.1, 3.1.1 and 5. It does no I/O, and serves clients as well as servers.

mod decode;
mod encode;
mod error;
mod packet;
mod property;
mod reader;
mod reason;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
pub mod topic;
mod wire;

pub use encode::PublishHead;
pub use error::{DecodeError, Problem};
pub use packet::{
    Ack, ConnAck, Connect, Packet, Publish, QoS, RetainHandling, Status, SubAck, Subscribe, SubscriptionOptions,
    Unsubscribe, Version, Will,
};
pub use property::{Properties, Property, PropertyIter};
pub use reader::PacketReader;
pub use reason::Reason;
pub use wire::MAX_PACKET_SIZE;
