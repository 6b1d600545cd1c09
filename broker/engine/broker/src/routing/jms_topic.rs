//! The exchanges that rabbitmq-jms-client declares for topic selectors (`x-jms-topic`). A message goes to the bindings
//! whose selector matches its headers. As in RabbitMQ, keys are ignored.

use std::collections::BTreeMap;

use warren_catalog::{Arguments, Destination, jms};
use warren_convert::select;
use warren_fields::FieldTable;
use warren_selector::CompiledSelector;

use super::targets::{Found, Targets};

/// Destinations by binding arguments, so that equal selectors are evaluated only once.
#[derive(Debug, Default)]
pub(super) struct JmsTopic(BTreeMap<Arguments, (CompiledSelector, Targets)>);

impl JmsTopic {
    pub(super) fn insert(&mut self, arguments: &Arguments, destination: Destination) {
        // The catalog refuses a binding without a valid selector.
        if let Ok(selector) = jms::binding_selector(arguments) {
            self.0.entry(arguments.clone()).or_insert((selector, Targets::None)).1.insert(destination);
        }
    }

    pub(super) fn remove(&mut self, arguments: &Arguments, destination: &Destination) {
        if let Some((_, targets)) = self.0.get_mut(arguments) {
            targets.remove(destination);
            if targets.is_empty() {
                self.0.remove(arguments);
            }
        }
    }

    pub(super) fn route<'a>(&'a self, headers: Option<&FieldTable>, found: &mut Found<'a>) {
        for (selector, targets) in self.0.values() {
            if selector.matches(|name| select::of_header(headers?.get(name)?)) {
                targets.add_to(found);
            }
        }
    }
}
