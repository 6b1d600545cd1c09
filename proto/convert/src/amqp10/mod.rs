//! AMQP 1.0 messages, which are also the messages of the stream protocol.
//!
//! A message of [`Format::AMQP_10`](warren_message::Format::AMQP_10) has its encoded sections as its body, and they
//! never change. Its properties are normally empty. If the broker acts on its headers or has changed them, as in a
//! dead letter, the properties hold the message's AMQP 0-9-1 form, which is called its *view*.
//!
//! The conversions from and to AMQP 0-9-1 follow RabbitMQ, and other formats convert through AMQP 0-9-1.

mod annotate;
mod deaths;
mod deliver;
mod from_091;
mod publish;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod to_091;
mod values;

pub use annotate::is_reserved;
pub(crate) use annotate::{annotate, redelivery_time};
pub use deliver::{Delivered, encode_for_delivery};
pub(crate) use from_091::RESERVED;
pub use from_091::{encode_from_091, queue_address};
pub use publish::{Amqp10Publish, envelope, needs_view};
pub(crate) use publish::{bare_message, header, omits_priority};
pub(crate) use to_091::to_091;
pub use to_091::view;
pub use values::{encode_field, encode_table, table};

/// The 0-9-1 `type` of a message whose body consists of encoded AMQP 1.0 sections.
const ENCODED_BODY: &str = "amqp-1.0";
/// The annotations for the parts of a 0-9-1 message that AMQP 1.0 lacks.
const EXCHANGE: &str = "x-exchange";
const ROUTING_KEY: &str = "x-routing-key";
const TYPE: &str = "x-basic-type";
const CC: &str = "x-cc";
/// The prefix of a UUID in a 0-9-1 ID.
const UUID_URN: &str = "urn:uuid:";
/// The maximum length of a 0-9-1 short string.
const SHORT: usize = u8::MAX as usize;
