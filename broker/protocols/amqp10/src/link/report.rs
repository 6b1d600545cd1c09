//! Describes links to operators.

use warren_amqp10::Value;
use warren_amqp10::messaging::TargetOrCoordinator;
use warren_amqp10::transport::{self, Attach, sender_settle_mode};
use warren_client_layer::report::LinkReport;
use warren_fields::FieldTable;

use super::{Link, Role};

/// The part of a link's report that the node's `attach` determines.
pub(super) fn of_answer(answer: &Attach) -> LinkReport {
    let is_incoming = answer.role == transport::Role::Receiver;
    let source = answer.source.as_ref().filter(|_| !is_incoming);
    let address = match &answer.target {
        Some(TargetOrCoordinator::Target(target)) if is_incoming => target.address.clone(),
        _ => source.and_then(|source| source.address.clone()),
    };
    let filters = source.into_iter().flat_map(|source| &source.filter.0);
    let mode = answer.snd_settle_mode.filter(|mode| *mode != sender_settle_mode::MIXED);
    LinkReport {
        handle: answer.handle,
        name: answer.name.clone(),
        is_incoming,
        address,
        is_settled: mode.map(|mode| mode == sender_settle_mode::SETTLED),
        filters: filters.filter_map(|(name, value)| filter(name, value.value())).collect(),
        ..LinkReport::default()
    }
}

fn filter(name: &str, filter: Value<'_>) -> Option<FieldTable> {
    let (descriptor, value) = match filter {
        Value::Described(described) => described.parts(),
        undescribed => (Value::Null, undescribed),
    };
    let entries = [("name", Value::String(name.as_bytes())), ("descriptor", descriptor), ("value", value)];
    warren_convert::amqp10::table(entries.into_iter().map(|(key, value)| (key.as_bytes(), value)))
}

impl Link {
    /// `None` until the link is attached.
    pub(crate) fn report(&self) -> Option<LinkReport> {
        let mut report = LinkReport::clone(self.description.as_ref()?);
        report.unconfirmed = self.channel.unconfirmed() as u64;
        match &self.role {
            Role::Publisher(publisher) => publisher.inbound.report(&mut report),
            Role::Management(management) => management.inbound.report(&mut report),
            Role::Coordinator(coordinator) => coordinator.inbound.report(&mut report),
            Role::Consumer(consumer) => consumer.report(&mut report),
            Role::None => {}
        }
        Some(report)
    }
}
