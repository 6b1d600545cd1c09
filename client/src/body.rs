//! Encoding and decoding of message bodies.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::message::{Delivery, Message, MessageError};

const JSON: &str = "application/json";
#[cfg(feature = "messagepack")]
const MESSAGEPACK: &str = "application/vnd.msgpack";
#[cfg(feature = "protobuf")]
const PROTOBUF: &str = "application/protobuf";

/// The body could not be decoded as the requested type. A retry cannot succeed, so if a handler returns this error, the
/// message is parked immediately.
#[derive(Debug, thiserror::Error)]
#[error("a body of the type '{content_type}' cannot be read: {reason}")]
pub struct BodyError {
    content_type: String,
    reason: String,
}

impl Message {
    /// Serializes `value` as the JSON body, and sets the content type.
    ///
    /// # Errors
    /// Returns [`MessageError::Body`] if `value` cannot be serialized.
    pub fn json(self, value: &impl Serialize) -> Result<Self, MessageError> {
        Ok(self.body(serde_json::to_vec(value)?).content_type(JSON))
    }

    /// Serializes `value` as the MessagePack body, and sets the content type. Structs are encoded as maps with field
    /// names, so that other languages can decode them.
    ///
    /// # Errors
    /// Returns [`MessageError::Body`] if `value` cannot be serialized.
    #[cfg(feature = "messagepack")]
    pub fn messagepack(self, value: &impl Serialize) -> Result<Self, MessageError> {
        let body = rmp_serde::to_vec_named(value).map_err(|error| MessageError::Body(error.into()))?;
        Ok(self.body(body).content_type(MESSAGEPACK))
    }

    /// Encodes `value` as the Protocol Buffers body, and sets the content type.
    #[cfg(feature = "protobuf")]
    #[must_use]
    pub fn protobuf(self, value: &impl prost::Message) -> Self {
        self.body(value.encode_to_vec()).content_type(PROTOBUF)
    }

    /// Runs `build` on Tokio's blocking thread pool, so that encoding a large body does not block other tasks.
    ///
    /// ```
    /// # use warren_client::{Message, MessageError};
    /// # async fn example(report: Vec<String>) -> Result<(), MessageError> {
    /// let message = Message::to_queue("reports").in_background(move |message| message.json(&report)).await?;
    /// # let _ = message;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Use it for bodies of about 64 KiB or more. Encoding that much takes about 100 µs, which is the longest that a
    /// task should block its thread. Switching threads costs about a tenth of that.
    ///
    /// # Errors
    /// Returns the error of `build`, or [`MessageError::Body`] if `build` panics.
    pub async fn in_background<F>(self, build: F) -> Result<Self, MessageError>
    where
        F: FnOnce(Self) -> Result<Self, MessageError> + Send + 'static,
    {
        let built = tokio::task::spawn_blocking(move || build(self)).await;
        // `build` has panicked, or the runtime is shutting down.
        built.unwrap_or_else(|error| Err(MessageError::Body(error.into())))
    }
}

impl Delivery {
    /// Deserializes the body according to its content type: JSON, or MessagePack with the feature `messagepack`. A body
    /// without a content type is treated as JSON.
    ///
    /// # Errors
    /// The content type is not supported, or the body is not a valid `T`.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, BodyError> {
        let content_type = self.content_type().unwrap_or(JSON);
        // Ignore parameters such as `charset`.
        match content_type.split(';').next().unwrap_or_default().trim() {
            "" | "text/json" | JSON => self.json(),
            #[cfg(feature = "messagepack")]
            MESSAGEPACK | "application/msgpack" | "application/x-msgpack" => {
                rmp_serde::from_slice(&self.body).map_err(|error| self.unreadable(&error))
            }
            json if json.ends_with("+json") => self.json(),
            _ => Err(self.unreadable(&"this consumer does not know the type")),
        }
    }

    /// Deserializes the body as JSON, regardless of its content type.
    ///
    /// # Errors
    /// The body is not valid JSON for a `T`.
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, BodyError> {
        serde_json::from_slice(&self.body).map_err(|error| self.unreadable(&error))
    }

    /// Decodes the body as a Protocol Buffers message.
    ///
    /// # Errors
    /// The body is not a valid `T`.
    #[cfg(feature = "protobuf")]
    pub fn protobuf<T: prost::Message + Default>(&self) -> Result<T, BodyError> {
        T::decode(self.body.clone()).map_err(|error| self.unreadable(&error))
    }

    fn unreadable(&self, reason: &dyn std::fmt::Display) -> BodyError {
        BodyError { content_type: self.content_type().unwrap_or_default().to_owned(), reason: reason.to_string() }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn arrived(message: &Message) -> Delivery {
        let sent = message.encode().unwrap();
        Delivery::new("q", "", "q", false, (sent.properties, sent.body))
    }

    fn value() -> BTreeMap<String, Vec<u32>> {
        BTreeMap::from([("sizes".to_owned(), vec![1, 70_000])])
    }

    #[test]
    fn a_body_is_read_by_its_content_type() {
        let message = || Message::to_queue("q");
        let json = message().json(&value()).unwrap();
        assert_eq!(arrived(&json).decode::<BTreeMap<_, _>>().unwrap(), value());
        for kind in ["application/json; charset=utf-8", "application/problem+json", ""] {
            assert_eq!(arrived(&json.clone().content_type(kind)).decode::<BTreeMap<_, _>>().unwrap(), value());
        }
        let text = arrived(&message().body("7").content_type("text/plain"));
        assert_eq!(
            text.decode::<u8>().unwrap_err().to_string(),
            "a body of the type 'text/plain' cannot be read: this consumer does not know the type"
        );
        assert_eq!(text.json::<u8>().unwrap(), 7);
    }

    #[cfg(feature = "messagepack")]
    #[test]
    fn structs_are_maps_in_messagepack() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Order {
            id: u32,
        }
        let message = Message::to_queue("q").messagepack(&Order { id: 5 }).unwrap();
        assert_eq!(message.body, &b"\x81\xa2id\x05"[..]);
        assert_eq!(arrived(&message).decode::<Order>().unwrap(), Order { id: 5 });
    }

    #[cfg(feature = "protobuf")]
    #[test]
    fn protocol_buffers_round_trip() {
        let message = Message::to_queue("q").protobuf(&"text".to_owned());
        assert_eq!(arrived(&message).content_type(), Some("application/protobuf"));
        assert_eq!(arrived(&message).protobuf::<String>().unwrap(), "text");
        assert!(arrived(&message.body("\u{1}")).protobuf::<String>().is_err());
    }

    #[tokio::test]
    async fn a_large_body_is_built_on_another_thread() {
        let here = std::thread::current().id();
        let build = move |message: Message| {
            assert_ne!(std::thread::current().id(), here);
            message.json(&value())
        };
        let message = Message::to_queue("q").in_background(build).await.unwrap();
        assert_eq!(arrived(&message).json::<BTreeMap<_, _>>().unwrap(), value());
    }
}
