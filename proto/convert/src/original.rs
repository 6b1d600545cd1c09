//! Keeps the bytes that an AMQP 1.0 or MQTT client published while the broker changes the message's 0-9-1 form.

use bytes::Bytes;
use warren_amqp10::Sections;
use warren_message::{Format, Message};

use crate::mqtt::Publication;
use crate::{CODEC, amqp10, amqp091, mqtt};

/// The format and the body of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Original(Option<(Format, Bytes)>);

impl Original {
    /// Keeps nothing if the message has another format than AMQP 1.0 or MQTT.
    #[must_use]
    pub(crate) fn of(message: &Message) -> Self {
        let format = message.envelope.format();
        Self(matches!(format, Format::AMQP_10 | Format::MQTT).then(|| (format, message.body.clone())))
    }

    /// Reduces a message to its payload and a complete [view](crate::view), which may then be changed freely.
    #[must_use]
    pub fn take(message: &mut Message) -> Self {
        let original = Self::of(message);
        amqp091::convert(message);
        original
    }

    /// [`mqtt::topic_of`] for the message that [`Self::restore`] makes of `changed`.
    #[must_use]
    pub fn topic(&self, changed: &Message) -> Option<&str> {
        let (_, body) = self.0.as_ref().filter(|(format, _)| *format == Format::MQTT)?;
        mqtt::topic_in(body, &changed.routing_key)
    }

    /// Gives the changed 0-9-1 form its original format again, with its properties as the view.
    #[must_use]
    pub fn restore(&self, changed: Message) -> Message {
        let Some((format, body)) = &self.0 else { return changed };
        let sender = CODEC.envelope_of(&changed).annotations.sender;
        let envelope = match *format {
            Format::MQTT => Publication::parse(body).map(|it| mqtt::envelope(&it, &changed.properties, sender)),
            _ => Sections::parse(body).ok().map(|sections| {
                let mut envelope = amqp10::envelope(body, &sections, &changed.properties);
                envelope.annotations.sender = sender;
                envelope.encode()
            }),
        };
        match envelope {
            Some(envelope) => Message { envelope, body: body.clone(), ..changed },
            None => changed,
        }
    }
}
