//! Orders: publishes to a delayed-message exchange that cancel or move a message which waits there.
//! The message is named by its `message-id`, the order by the header [`HEADER`].
//!
//! A leader that takes an order stores it in the log in place of the publish, with the offsets of the
//! messages that it is for. So a later leader does the same, whatever else has arrived by then under
//! the same id.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use warren_amqp::{Properties, PropertiesBuilder};
use warren_replication::message::Message;

use crate::delay;

/// The header that makes a publish an order: `cancel`, or `move` with a new `x-delay`.
pub const HEADER: &str = "x-scheduled";

/// What is to happen to the messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// They are removed.
    Cancel,
    /// They are due so many milliseconds after the order.
    Move(u32),
}

/// An order, and the id of the messages that it is for.
///
/// # Errors
/// What is missing, in a sentence without its end.
pub fn read(properties: &Properties) -> Result<Option<(Order, Bytes)>, &'static str> {
    let Some(headers) = properties.headers() else { return Ok(None) };
    let Some(said) = headers.get(HEADER) else { return Ok(None) };
    let order = match said.as_str() {
        Some("cancel") => Order::Cancel,
        Some("move") => Order::Move(delay::read(&headers).ok_or("'move' needs an x-delay from 1 on")?),
        // Applications may have used this header for themselves.
        _ => return Ok(None),
    };
    let id = properties.message_id().filter(|id| !id.is_empty()).ok_or("it needs a message-id")?;
    Ok(Some((order, id)))
}

/// Whether these properties may hold an order. Cheap, as it is asked for every message.
#[must_use]
pub fn is_likely(properties: &[u8]) -> bool {
    warren_amqp::has_header(properties, HEADER)
}

/// The exchange of an order in the log. It is no UTF-8, so no exchange has this name.
const MARK: &[u8] = &[0xff];

/// An order as it is in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Taken {
    pub(crate) order: Order,
    /// The offsets of the messages that it is for.
    pub(crate) targets: Vec<u64>,
}

impl Taken {
    pub(crate) fn write(&self) -> Message {
        let mut body = BytesMut::with_capacity(4 + 8 * self.targets.len());
        body.put_u32_le(match self.order {
            Order::Cancel => 0,
            Order::Move(delay) => delay,
        });
        self.targets.iter().for_each(|target| body.put_u64_le(*target));
        Message {
            exchange: Bytes::from_static(MARK),
            routing_key: Bytes::new(),
            properties: PropertiesBuilder::default().encode(),
            body: body.freeze(),
        }
    }

    /// Reads an order of the log; `None` if the message is none.
    pub(crate) fn read(message: &Message) -> Option<Self> {
        if message.exchange != MARK {
            return None;
        }
        let (delay, targets) = message.body.split_first_chunk()?;
        let order = match u32::from_le_bytes(*delay) {
            0 => Order::Cancel,
            delay => Order::Move(delay),
        };
        let targets = targets.as_chunks().0.iter().map(|target| u64::from_le_bytes(*target)).collect();
        Some(Self { order, targets })
    }
}

/// A message of a waiting room, or an order, that is due at the same time if a room takes it so many
/// milliseconds later.
#[must_use]
pub fn aged(message: Message, age: u64) -> Message {
    let rest = |delay: u32| u64::from(delay).saturating_sub(age);
    match Taken::read(&message) {
        Some(Taken { order: Order::Move(delay), targets }) => {
            Taken { order: Order::Move(rest(delay).max(1) as u32), targets }.write()
        }
        Some(_) => message,
        None => {
            let delay = delay::of(&message);
            delay::set(message, rest(delay))
        }
    }
}

/// When the messages of a waiting room are due, learned from its log. For backups, which read the log
/// without a leader.
#[derive(Clone, Debug, Default)]
pub struct DueTimes {
    /// By offset: the new time of a message that was moved; `None` if it was cancelled.
    changed: BTreeMap<u64, Option<u64>>,
}

impl DueTimes {
    /// Takes in the next message of the log; `time` is that of its entry.
    pub fn learn(&mut self, time: u64, message: &Message) {
        let Some(Taken { order, targets }) = Taken::read(message) else { return };
        let due = match order {
            Order::Cancel => None,
            Order::Move(delay) => Some(time.saturating_add(delay.into())),
        };
        self.changed.extend(targets.into_iter().map(|target| (target, due)));
    }

    /// When a message is due, in milliseconds since 1970. `None` if nothing is to come of it: it was
    /// cancelled, or is an order.
    #[must_use]
    pub fn of(&self, offset: u64, time: u64, message: &Message) -> Option<u64> {
        if message.exchange == MARK {
            return None;
        }
        self.changed.get(&offset).copied().unwrap_or_else(|| Some(time.saturating_add(delay::of(message).into())))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_amqp::{FieldTable, Value};

    use super::*;

    fn properties(id: Option<&'static str>, headers: &[(&'static str, Value)]) -> Properties {
        let headers = headers.iter().map(|(name, value)| (Bytes::from_static(name.as_bytes()), value.clone()));
        let headers = Some(headers.collect::<FieldTable>());
        let properties = PropertiesBuilder { message_id: id.map(Bytes::from), headers, ..Default::default() }.encode();
        Properties::parse(&properties).unwrap()
    }

    #[test]
    fn an_order_names_a_message_and_what_becomes_of_it() {
        let said = |word: &'static str| (HEADER, Value::from(word));
        let delay = || ("x-delay", Value::from(7));
        assert_eq!(read(&properties(Some("a"), &[said("cancel")])), Ok(Some((Order::Cancel, "a".into()))));
        assert_eq!(read(&properties(Some("a"), &[said("move"), delay()])), Ok(Some((Order::Move(7), "a".into()))));
        assert_eq!(read(&properties(Some("a"), &[delay()])), Ok(None));
        assert_eq!(read(&properties(None, &[said("tomorrow")])), Ok(None), "an application's own header");
        assert!(read(&properties(Some("a"), &[said("move")])).unwrap_err().contains("x-delay"));
        for id in [None, Some("")] {
            assert!(read(&properties(id, &[said("cancel")])).unwrap_err().contains("message-id"));
        }
    }

    #[test]
    fn an_order_comes_back_from_the_log_as_it_was() {
        for order in [Order::Cancel, Order::Move(1), Order::Move(u32::MAX)] {
            let taken = Taken { order, targets: vec![0, 5, u64::MAX] };
            assert_eq!(Taken::read(&taken.write()), Some(taken));
        }
        assert_eq!(Taken::read(&Message { body: Bytes::from_static(&[0; 12]), ..Message::default() }), None);
    }

    #[test]
    fn a_log_tells_when_its_messages_are_due() {
        let delayed = Message {
            properties: properties(None, &[("x-delay", Value::from(50))]).as_bytes().clone(),
            ..Message::default()
        };
        let order = |order, target| Taken { order, targets: vec![target] }.write();
        let mut due = DueTimes::default();
        let log = [&delayed, &delayed, &delayed, &order(Order::Move(9), 1), &order(Order::Cancel, 2)];
        log.iter().zip(100..).for_each(|(message, time)| due.learn(time, message));
        let told: Vec<_> = log.iter().zip(0..).map(|(message, offset)| due.of(offset, 100 + offset, message)).collect();
        assert_eq!(told, [Some(150), Some(112), None, None, None]);
        assert_eq!(due.of(9, 100, &Message::default()), Some(100));
    }
}
