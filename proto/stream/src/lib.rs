//! The server's side of the RabbitMQ stream protocol's wire format. This crate does no I/O.
//!
//! A [`FrameReader`] splits a byte stream into frames, [`Command::decode`] parses a client's frame, and an [`Output`]
//! encodes the server's frames. Messages are opaque: [`entry`] only finds their boundaries.
//!
//! No input makes a decoder panic, and memory is proportional to the bytes that have arrived, never to a length that
//! the input claims.

mod code;
mod command;
pub mod entry;
mod frame;
mod output;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;
mod wire;

pub use code::{Code, Key};
pub use command::{Command, OffsetSpec, Properties, Publish, Published, Request, Subscribe};
pub use frame::{FrameReader, FrameTooLarge};
pub use output::{Broker, ChunkHeader, ChunkPart, Output, StreamMetadata};
pub use wire::{DecodeError, Problem};
