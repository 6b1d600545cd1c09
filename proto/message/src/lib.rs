//! The protocol-neutral message that the engine replicates, stores and delivers.
//!
//! A [`Message`] consists of the bytes that its publisher sent, which the engine never reads, and an
//! [`Envelope`] with everything that the engine acts on. The envelope names the [`Format`] of the bytes, so
//! a consumer of the same protocol receives them unchanged. `warren-convert` translates between formats.

mod bare;
pub mod block;
mod codec;
mod envelope;
mod group;
mod history;
mod message;
mod origin;
mod transaction;
mod varint;

pub use codec::{Annotation, COUNTS_ANNOTATION, Codec, EXCUSED_ANNOTATION, MAX_ANNOTATIONS, VisitKey};
pub use envelope::{Annotations, EncodedEnvelope, Envelope, Format, Notify, ScheduleCommand, Sender};
pub use group::{GROUP_HEADER, GroupKey, group_hash};
pub use history::{History, MessageState, MovedBack};
pub use message::Message;
pub use origin::{Origin, Producer, RemoteQueue};
pub use transaction::{Part, Transactional};

/// The bytes end too early, or contain an impossible value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed: {0}")]
pub struct Malformed(pub &'static str);
