//! The origin of a dead letter: the queue in which it first died, to which a redrive returns it.
//!
//! The headers `x-death` and `x-first-death-queue` normally record this, and `x-failed-in` does for a message that a
//! client library has parked. But publishers can set them too, and consumers expect to receive them unchanged. If they
//! come from a publisher that may not write to every queue, the broker adds the hidden header [`FIRST_DEATH`], which
//! overrides them: it is void until the message is really dead-lettered, and then records that death.

use bytes::Bytes;
use warren_convert::view::hidden::FIRST_DEATH;
use warren_fields::{FieldTable, Value};
use warren_message::Message;

const DEATHS: &str = "x-death";
const FIRST_QUEUE: &str = "x-first-death-queue";
const FAILED_IN: &str = "x-failed-in";

/// A message's first death.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FirstDeath {
    /// The queue in which it died.
    pub(crate) queue: String,
    /// The exchange and routing key with which it had reached that queue, if known.
    pub(crate) exchange: Option<Bytes>,
    pub(crate) routing_key: Option<Bytes>,
}

/// Whether [`read`] uses this header.
pub(crate) fn is_claimed_by(header: &[u8]) -> bool {
    [DEATHS, FIRST_QUEUE, FAILED_IN, FIRST_DEATH].iter().any(|name| header == name.as_bytes())
}

/// The headers of an untrusted publisher, changed so that [`read`] ignores the deaths that they claim.
pub(crate) fn distrust(headers: &FieldTable) -> FieldTable {
    let others = headers.iter().filter(|(name, _)| name != FIRST_DEATH);
    others.chain([(Bytes::from_static(FIRST_DEATH.as_bytes()), Value::Void)]).collect()
}

/// Records that `message` dies in `queue`, if all its earlier deaths are distrusted claims.
pub(crate) fn record(headers: &mut [(Bytes, Value)], queue: &str, message: &Message) {
    let Some((_, void)) = headers.iter_mut().find(|(name, value)| name == FIRST_DEATH && *value == Value::Void) else {
        return;
    };
    *void = Value::Table(FieldTable::from([
        ("queue", Value::text(queue)),
        ("exchange", Value::LongStr(message.exchange.clone())),
        ("routing-keys", Value::Array([Value::LongStr(message.routing_key.clone())].into_iter().collect())),
    ]));
}

/// The first death in these headers; `None` if there is none that can be trusted.
pub(crate) fn read(headers: &FieldTable) -> Option<FirstDeath> {
    let table = |value: Value| if let Value::Table(table) = value { Some(table) } else { None };
    let (queue, death) = match headers.get(FIRST_DEATH) {
        Some(recorded) => {
            let death = table(recorded)?;
            (text(death.get("queue"))?, Some(death))
        }
        None => {
            // The latest death comes first.
            let deaths: Vec<FieldTable> = array(headers.get(DEATHS)).into_iter().filter_map(table).collect();
            let queue = text(headers.get(FIRST_QUEUE)).or_else(|| text(deaths.last()?.get("queue")));
            let queue = queue.or_else(|| text(headers.get(FAILED_IN)))?;
            let death = deaths.into_iter().rev().find(|death| text(death.get("queue")).as_ref() == Some(&queue));
            (queue, death)
        }
    };
    let field = |name: &str| death.as_ref().and_then(|death| death.get(name));
    Some(FirstDeath {
        queue: String::from_utf8(queue.to_vec()).ok()?,
        exchange: text(field("exchange")),
        routing_key: text(array(field("routing-keys")).into_iter().next()),
    })
}

fn text(value: Option<Value>) -> Option<Bytes> {
    if let Some(Value::LongStr(text)) = value { Some(text) } else { None }
}

fn array(value: Option<Value>) -> Vec<Value> {
    if let Some(Value::Array(values)) = value { values.iter().collect() } else { Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parked_message_returns_to_the_queue_that_a_trusted_consumer_names() {
        let parked = FieldTable::from([(FAILED_IN, Value::from("orders"))]);
        assert_eq!(read(&parked), Some(FirstDeath { queue: "orders".into(), ..FirstDeath::default() }));
        assert!(parked.names().any(is_claimed_by));
        assert_eq!(read(&distrust(&parked)), None);
    }

    #[test]
    fn the_first_real_death_overrides_an_untrusted_claim() {
        let claimed = FieldTable::from([(FIRST_QUEUE, Value::from("victim"))]);
        assert_eq!(read(&claimed).map(|death| death.queue).as_deref(), Some("victim"));
        let distrusted = distrust(&claimed);
        assert_eq!(read(&distrusted), None);

        let mut headers: Vec<(Bytes, Value)> = distrusted.iter().collect();
        let message = Message { exchange: "shop".into(), routing_key: "paid".into(), ..Message::default() };
        record(&mut headers, "orders", &message);
        record(&mut headers, "retry", &Message::default());
        let died: FieldTable = headers.into_iter().collect();
        let expected =
            FirstDeath { queue: "orders".into(), exchange: Some("shop".into()), routing_key: Some("paid".into()) };
        assert_eq!(read(&died), Some(expected));
        assert_eq!(read(&distrust(&died)), None, "a publisher cannot supply the record either");
    }
}
