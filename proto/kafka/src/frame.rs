//! Frames: a 32-bit length, a header, and a request or a response.

use bytes::{Buf, Bytes, BytesMut};

use crate::declare::Api;
use crate::messages::api_versions;
use crate::wire::{DecodeError, Reader, Wire, Writer};

/// The size of the length before each frame, in bytes.
pub const PREFIX: usize = 4;

/// The length of a frame is negative or above the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a request of {size} bytes exceeds the limit of {limit} bytes")]
pub struct TooLarge {
    /// The length that the frame claims, in bytes.
    pub size: u32,
    /// The limit, in bytes.
    pub limit: usize,
}

/// The length of the first frame in `input` without its prefix, or `None` if the prefix is incomplete.
///
/// # Errors
/// The length exceeds `limit` bytes.
pub fn length(input: &[u8], limit: usize) -> Result<Option<usize>, TooLarge> {
    match input.first_chunk().map(|prefix| u32::from_be_bytes(*prefix)) {
        Some(size) if size as usize > limit.min(i32::MAX as usize) => Err(TooLarge { size, limit }),
        size => Ok(size.map(|size| size as usize)),
    }
}

/// Removes the first frame from `input` if it is complete, and returns it without its prefix.
///
/// # Errors
/// The length exceeds `limit` bytes.
pub fn split(input: &mut BytesMut, limit: usize) -> Result<Option<Bytes>, TooLarge> {
    Ok(length(input, limit)?.filter(|length| input.len() >= PREFIX + length).map(|length| {
        input.advance(PREFIX);
        input.split_to(length).freeze()
    }))
}

/// The header of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The [`Api::KEY`].
    pub key: i16,
    /// The version of the request and of its response.
    pub version: i16,
    /// The number that the response repeats.
    pub correlation_id: i32,
    /// The client's name for itself; empty if it is null.
    pub client_id: String,
}

impl Header {
    /// Splits a frame into its header and the input for [`Header::request`].
    ///
    /// # Errors
    /// The header is malformed.
    pub fn parse(frame: Bytes) -> Result<(Self, Bytes), DecodeError> {
        // The client ID has the old encoding even in flexible versions.
        let mut reader = Reader::new(frame, 0, false);
        let mut read = || {
            let key = Wire::read(&mut reader)?;
            let version = Wire::read(&mut reader)?;
            let correlation_id = Wire::read(&mut reader)?;
            let client_id = Option::<String>::read(&mut reader)?;
            Ok(Self { key, version, correlation_id, client_id: client_id.unwrap_or_default() })
        };
        let header = read().map_err(|error: DecodeError| error.within("header"))?;
        Ok((header, reader.into_rest()))
    }

    fn is_flexible<A: Api>(&self) -> bool {
        self.version >= A::FIRST_FLEXIBLE
    }

    /// Decodes the request that follows this header.
    ///
    /// # Errors
    /// The request is malformed or exceeds a limit.
    pub fn request<A: Api>(&self, rest: Bytes) -> Result<A, DecodeError> {
        let mut reader = Reader::new(rest, self.version, self.is_flexible::<A>());
        reader.tagged_fields(&mut |_, _| Ok(()))?;
        A::read(&mut reader)
    }

    /// Encodes the response to this header's request as a frame, in pieces to be written in order.
    pub fn response<A: Api>(&self, response: &A::Response) -> Vec<Bytes> {
        let mut writer = Writer::new(self.version, self.is_flexible::<A>());
        self.correlation_id.write(&mut writer);
        // A client must be able to read this header before it knows the broker's versions.
        if A::KEY != api_versions::Request::KEY {
            writer.tagged_fields(&mut []);
        }
        response.write(&mut writer);
        with_prefix(writer)
    }

    /// Encodes a request with this header as a frame, as a client does.
    pub fn encode_request<A: Api>(&self, request: &A) -> Bytes {
        let mut writer = Writer::new(self.version, false);
        self.key.write(&mut writer);
        self.version.write(&mut writer);
        self.correlation_id.write(&mut writer);
        self.client_id.write(&mut writer);
        writer.flexible = self.is_flexible::<A>();
        writer.tagged_fields(&mut []);
        request.write(&mut writer);
        with_prefix(writer).concat().into()
    }

    /// Decodes the response to this header's request from a frame without its prefix, as a client does.
    ///
    /// # Errors
    /// The response is malformed, or belongs to another request.
    pub fn decode_response<A: Api>(&self, frame: Bytes) -> Result<A::Response, DecodeError> {
        let mut reader = Reader::new(frame, self.version, self.is_flexible::<A>());
        if i32::read(&mut reader)? != self.correlation_id {
            return Err(DecodeError::new("the response has another correlation ID"));
        }
        if A::KEY != api_versions::Request::KEY {
            reader.tagged_fields(&mut |_, _| Ok(()))?;
        }
        Wire::read(&mut reader)
    }
}

fn with_prefix(writer: Writer) -> Vec<Bytes> {
    let mut pieces = writer.into_pieces();
    let length = pieces.iter().map(Bytes::len).sum::<usize>() as u32;
    pieces.insert(0, Bytes::copy_from_slice(&length.to_be_bytes()));
    pieces
}
