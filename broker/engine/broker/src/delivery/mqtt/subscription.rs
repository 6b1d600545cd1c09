//! A subscription as a binding. The binding's key is RabbitMQ's translation of the filter, but routing uses the filter.

use warren_catalog::{Arguments, Value};
use warren_mqtt::topic;

const FILTER: &str = "x-mqtt-filter";
const QOS: &str = "x-mqtt-qos";
const NO_LOCAL: &str = "x-mqtt-no-local";
const RETAIN_AS_PUBLISHED: &str = "x-mqtt-retain-as-published";
const IDENTIFIER: &str = "x-mqtt-subscription-id";
/// The largest subscription identifier that a packet can hold.
const MAX_IDENTIFIER: u32 = (1 << 28) - 1;

/// An MQTT subscription and its options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    /// The topic filter. With the prefix `$share/GROUP/`, the binding only records a membership, and routes nothing.
    pub filter: String,
    /// The maximum QoS of deliveries, from 0 to 2.
    pub qos: u8,
    /// Whether the client's own messages are excluded.
    pub no_local: bool,
    /// Whether deliveries keep the publisher's retain flag.
    pub retain_as_published: bool,
    /// The subscription identifier.
    pub identifier: Option<u32>,
}

/// The filter in a binding's arguments, if the binding is a subscription. It may be invalid.
pub(crate) fn filter_of(arguments: &Arguments) -> Option<&str> {
    arguments.get(FILTER)?.as_str()
}

impl Subscription {
    /// The key of the binding.
    #[must_use]
    pub fn binding_key(&self) -> String {
        topic::to_short_key(topic::split_shared(&self.filter).map_or(&self.filter, |(_, filter)| filter))
    }

    /// The arguments of the binding. Options with default values are omitted.
    #[must_use]
    pub fn arguments(&self) -> Arguments {
        let flag = |is_set: bool| is_set.then_some(Value::Bool(true));
        let all = [
            (FILTER, Some(Value::text(&self.filter))),
            (QOS, Some(Value::I64(self.qos.into()))),
            (NO_LOCAL, flag(self.no_local)),
            (RETAIN_AS_PUBLISHED, flag(self.retain_as_published)),
            (IDENTIFIER, self.identifier.map(|identifier| Value::I64(identifier.into()))),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
    }

    /// The subscription in a binding's arguments; `None` if they have no valid filter. Invalid options count as missing.
    #[must_use]
    pub fn from_arguments(arguments: &Arguments) -> Option<Self> {
        let number = |name| u32::try_from(arguments.get(name)?.as_integer()?).ok();
        let flag = |name| arguments.get(name).and_then(Value::as_bool).unwrap_or(false);
        Some(Self {
            filter: filter_of(arguments).filter(|filter| topic::split_shared(filter).is_ok())?.to_owned(),
            qos: number(QOS).filter(|qos| *qos <= 2).map_or(0, |qos| qos as u8),
            no_local: flag(NO_LOCAL),
            retain_as_published: flag(RETAIN_AS_PUBLISHED),
            identifier: number(IDENTIFIER).filter(|identifier| (1..=MAX_IDENTIFIER).contains(identifier)),
        })
    }
}
