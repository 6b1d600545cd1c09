//! JMS subscriptions. Each is a queue that is bound to its topic, and that stores only the messages that its selector
//! matches.
//!
//! The link's name up to the first `|` names a durable or shared subscription. That name belongs to the client's
//! container ID unless the link has the capability `global`.

use warren_amqp10::messaging::Source;
use warren_amqp10::transport::Attach;
use warren_amqp10::{Fields, Symbols, Value as Amqp10, condition};
use warren_broker::operations::SELECTOR;
use warren_catalog::Value;
use warren_catalog::jms::{TOPIC_ARGUMENT, strip_topic_prefix};
use warren_client_layer::channel::Declare;
use warren_fields::{ShortStr, Value as Field};

use super::steps::Step;
use super::{Link, Turn};
use crate::address::short;
use crate::fault::Fault;
use crate::jms;

const SHARED: &str = "shared";
const GLOBAL: &str = "global";
const NO_LOCAL: (u64, &str) = (0x0000_468c_0000_0003, "apache.org:no-local-filter:list");

/// The name of the queue of a durable or shared subscription.
fn queue_name(turn: &Turn<'_>, attach: &Attach, capabilities: &Symbols, is_durable: bool) -> Result<String, Fault> {
    let subscription = attach.name.split('|').next().unwrap_or_default();
    let mut name = format!("jms.{}.{subscription}", if is_durable { "durable" } else { SHARED });
    if !capabilities.contains(GLOBAL) {
        name = format!("{name}|{}", String::from_utf8_lossy(&turn.shared.container_id));
    }
    let too_long = || Fault::link(condition::INVALID_FIELD, "the subscription's name and the client ID are too long");
    short(&name).map(|_| name).ok_or_else(too_long)
}

/// Removes the filter that excludes the client's own messages.
pub(super) fn take_no_local(filters: &mut Fields) -> Fields {
    let is_no_local = |filter: Amqp10<'_>| match filter {
        Amqp10::Described(filter) => filter.parts().0.is_descriptor(NO_LOCAL.0, NO_LOCAL.1),
        _ => false,
    };
    Fields(filters.0.extract_if(.., |(_, filter)| is_no_local(filter.value())).collect())
}

impl Link {
    /// Plans the steps that provide the queue of a subscription. The selector moves from the consumer's `arguments` to
    /// that queue. Returns whether the consumer must be the only one.
    pub(super) fn plan_subscription(
        &mut self,
        turn: &Turn<'_>,
        (attach, source): (&Attach, &Source),
        (exchange, topic): (ShortStr, ShortStr),
        arguments: &mut Vec<(&'static str, Field)>,
        is_no_local: bool,
    ) -> Result<bool, Fault> {
        let is_durable = source.durable.is_some_and(|it| it > 0);
        let is_shared = source.capabilities.contains(SHARED);
        let is_named = is_durable || is_shared;
        if is_named {
            self.queue = queue_name(turn, attach, &source.capabilities, is_durable)?;
        }
        let key = jms::binding_key(topic);
        let mut declare = Declare {
            durable: is_durable,
            exclusive: !is_named,
            auto_delete: !is_durable,
            ..jms::declaration(turn.ctx, self.queue.clone(), is_shared)
        };
        declare.arguments.insert(TOPIC_ARGUMENT.to_owned(), Value::text(&format!("{exchange}/{key}")));
        let selectors = arguments.extract_if(.., |(name, it)| *name == SELECTOR && it.as_str().is_some());
        let mut conditions: Vec<String> =
            selectors.filter_map(|(_, it)| Some(it.as_str()?.trim().to_owned())).collect();
        conditions.retain(|condition| !condition.is_empty());
        if is_no_local {
            let own = String::from_utf8_lossy(&turn.shared.container_id).replace('\'', "''");
            conditions.iter_mut().for_each(|condition| *condition = format!("({condition})"));
            conditions.push(format!("(JMSXClientID IS NULL OR JMSXClientID <> '{own}')"));
        }
        if !conditions.is_empty() {
            declare.arguments.insert(SELECTOR.to_owned(), Value::text(&conditions.join(" AND ")));
        }
        // A subscription whose topic or selector changes begins again, without its messages.
        let catalog = turn.ctx.broker().catalog();
        let existing = catalog.queue_named(&turn.ctx.info().vhost, &self.queue).ok().map(|(_, queue)| &queue.arguments);
        // Earlier releases recorded the prefix of an address as part of the key.
        let is_same_topic = |recorded: &str| {
            let known = recorded.strip_prefix(exchange.as_str()).and_then(|rest| rest.strip_prefix('/'));
            known.is_some_and(|known| known == key.as_str() || strip_topic_prefix(known) == Some(key.as_str()))
        };
        match existing {
            Some(known)
                if known.get(TOPIC_ARGUMENT).and_then(Value::as_str).is_some_and(is_same_topic)
                    && known.get(SELECTOR) == declare.arguments.get(SELECTOR) =>
            {
                declare.arguments = (**known).clone();
            }
            Some(_) => self.steps.push_back(Step::DeleteUnusedQueue),
            None => {}
        }
        self.steps.extend([Step::Declare(declare), Step::Bind { exchange, key }]);
        if is_durable {
            self.on_close.extend([Step::Cancel, Step::DeleteUnusedQueue]);
        }
        Ok(is_durable && !is_shared)
    }

    /// Plans a link without a source, by which a client looks up a durable subscription in order to remove it. Returns
    /// the source for the answer.
    pub(super) fn plan_unsubscribe(&mut self, turn: &Turn<'_>, attach: &Attach) -> Result<Source, Fault> {
        self.queue = queue_name(turn, attach, &attach.desired_capabilities, true)?;
        self.steps.extend([Step::CheckDeletable, Step::CheckUnused]);
        self.on_close.push(Step::DeleteUnusedQueue);
        let address = Some(warren_convert::amqp10::queue_address(self.queue.as_bytes()));
        Ok(Source { address, durable: Some(2), ..Source::default() })
    }
}
