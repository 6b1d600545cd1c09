//! Adding and removing bindings, and deleting auto-delete exchanges with their last binding.

use std::collections::BTreeSet;

use warren_types::QueueId;

use super::State;
use super::command::{Bind, DestinationName};
use super::kinds::{self, ExchangeKind};
use super::outcome::{BindingChange, Change, Outcome};
use super::queues::Queue;
use super::refusal::Refusal;
use super::topics::order;
use super::topology::{Binding, Destination, Vhost};

impl State {
    pub(super) fn bind(&mut self, bind: &Bind, changes: &mut Vec<Change>) -> Result<Outcome, Refusal> {
        let (kind, binding) = self.check_bind(bind)?;
        let queue = if let Destination::Queue(id) = binding.destination { self.queue(id) } else { None };
        kinds::check_binding(kind, &bind.routing_key, &bind.arguments, queue)?;
        let Some(vhost) = self.vhosts.get_mut(&bind.vhost) else { return Ok(Outcome::Done) };
        let Some(exchange) = vhost.exchanges.get_mut(&bind.exchange) else { return Ok(Outcome::Done) };
        if !exchange.bindings.insert(binding.clone()) {
            return Ok(Outcome::Done);
        }
        let source = bind.exchange.clone();
        match &binding.destination {
            Destination::Queue(id) => self.queues.get_mut(id).map(|queue| queue.bound_to.insert(source)),
            Destination::Exchange(name) => {
                vhost.exchanges.get_mut(name).map(|exchange| exchange.bound_to.insert(source))
            }
        };
        if self.partition_bound_by(&bind.vhost, &bind.exchange, &binding).is_some() {
            self.note_partition(&bind.vhost, &bind.exchange, &binding, true);
            self.inherit_pause(&bind.vhost, &bind.exchange, &binding.destination, changes);
        }
        let destination = binding.destination.clone();
        changes.push(Change::Bound(binding_change(&bind.vhost, &bind.exchange, binding)));
        self.report_deduplication_changes(&bind.vhost, [&destination], changes);
        Ok(Outcome::Done)
    }

    pub(super) fn unbind(&mut self, bind: &Bind, changes: &mut Vec<Change>) -> Result<Outcome, Refusal> {
        let (_, binding) = self.check_bind(bind)?;
        let destination = binding.destination.clone();
        let is_partition = self.partition_bound_by(&bind.vhost, &bind.exchange, &binding).is_some();
        let removed = self.unbind_from(&bind.vhost, &bind.exchange, |known| *known == binding, &destination, changes);
        if is_partition && !removed.is_empty() {
            self.note_partition(&bind.vhost, &bind.exchange, &binding, false);
        }
        Ok(Outcome::Done)
    }

    /// Returns the type that the source exchange routes as, and the binding with the names
    /// resolved. The refusals are those of RabbitMQ.
    pub(super) fn check_bind(&self, bind: &Bind) -> Result<(ExchangeKind, Binding), Refusal> {
        if bind.exchange.is_empty() {
            return Err(Refusal::DefaultExchange);
        }
        let destination = match &bind.destination {
            DestinationName::Queue(name) => {
                let (id, queue) = self.queue_named(&bind.vhost, name)?;
                queue.check_owner(&bind.owner)?;
                Destination::Queue(id)
            }
            DestinationName::Exchange(name) if name.is_empty() => return Err(Refusal::DefaultExchange),
            DestinationName::Exchange(name) => {
                self.exchange(&bind.vhost, name)?;
                Destination::Exchange(name.clone())
            }
        };
        let kind = self.exchange(&bind.vhost, &bind.exchange)?.routes_as();
        let routing_key = bind.routing_key.clone();
        let arguments = bind.arguments.clone();
        Ok((kind, Binding { destination, routing_key, arguments }))
    }

    /// Removes the bindings of a queue that was already removed from the state.
    pub(super) fn unbind_queue(&mut self, id: QueueId, queue: &Queue, changes: &mut Vec<Change>) {
        for exchange in &queue.bound_to {
            let removed = self.unbind_from(&queue.vhost, exchange, |_| true, &Destination::Queue(id), changes);
            // A stream with several bindings is the partition of the first.
            let first = removed.iter().filter(|it| order(it).is_some()).min_by_key(|it| order(it));
            if let Some(binding) = first.filter(|_| queue.is_stream()) {
                self.note_partition(&queue.vhost, exchange, binding, false);
            }
        }
    }

    /// Deletes an exchange and all bindings from it and to it.
    pub(super) fn remove_exchange(&mut self, vhost: &str, name: &str, changes: &mut Vec<Change>) {
        let Some(exchange) = self.vhosts.get_mut(vhost).and_then(|v| v.exchanges.remove(name)) else { return };
        let destinations: Vec<Destination> = exchange.bindings.iter().map(|bound| bound.destination.clone()).collect();
        for binding in exchange.bindings {
            let last = !self.leads_to(vhost, name, &binding.destination);
            if last {
                self.forget_source(vhost, name, &binding.destination);
            }
            changes.push(Change::Unbound(binding_change(vhost, name, binding)));
        }
        for source in &exchange.bound_to {
            self.unbind_from(vhost, source, |_| true, &Destination::Exchange(name.to_owned()), changes);
        }
        if let Some(queue) = exchange.hidden_queue {
            self.remove_queue(queue, changes);
        }
        changes.push(Change::ExchangeDeleted { vhost: vhost.to_owned(), name: name.to_owned() });
        self.report_deduplication_changes(vhost, &destinations, changes);
        if let Some(vhost) = self.vhosts.get_mut(vhost) {
            vhost.deduplicating.remove(name);
        }
    }

    /// Removes the bindings from an exchange to a destination that `is_selected` selects. Deletes an auto-delete exchange
    /// with its last binding. Returns the removed bindings.
    fn unbind_from(
        &mut self,
        vhost: &str,
        source: &str,
        is_selected: impl Fn(&Binding) -> bool,
        destination: &Destination,
        changes: &mut Vec<Change>,
    ) -> Vec<Binding> {
        let Some(exchange) = self.vhosts.get_mut(vhost).and_then(|v| v.exchanges.get_mut(source)) else {
            return Vec::new();
        };
        let has_destination = |binding: &Binding| binding.destination == *destination;
        let removed: Vec<Binding> = range_from(&exchange.bindings, destination)
            .take_while(|b| has_destination(b))
            .filter(|b| is_selected(b))
            .cloned()
            .collect();
        for binding in &removed {
            exchange.bindings.remove(binding);
        }
        let unused = exchange.auto_delete && exchange.bindings.is_empty() && !removed.is_empty();
        if !self.leads_to(vhost, source, destination) {
            self.forget_source(vhost, source, destination);
        }
        if !removed.is_empty() {
            self.report_deduplication_changes(vhost, [destination], changes);
        }
        changes.extend(removed.iter().cloned().map(|binding| Change::Unbound(binding_change(vhost, source, binding))));
        if unused {
            self.remove_exchange(vhost, source, changes);
        }
        removed
    }

    fn leads_to(&self, vhost: &str, source: &str, destination: &Destination) -> bool {
        let exchange = self.vhosts.get(vhost).and_then(|v: &Vhost| v.exchanges.get(source));
        exchange
            .is_some_and(|x| range_from(&x.bindings, destination).next().is_some_and(|b| b.destination == *destination))
    }

    /// Records that the destination has no more bindings from the source.
    fn forget_source(&mut self, vhost: &str, source: &str, destination: &Destination) {
        let bound_to = match destination {
            Destination::Queue(id) => self.queues.get_mut(id).map(|queue| &mut queue.bound_to),
            Destination::Exchange(name) => {
                self.vhosts.get_mut(vhost).and_then(|v| v.exchanges.get_mut(name)).map(|x| &mut x.bound_to)
            }
        };
        if let Some(bound_to) = bound_to {
            bound_to.remove(source);
        }
    }
}

/// The bindings, starting at the first one to `destination`. They are ordered by destination, so the bindings to one
/// queue are found without a full scan.
fn range_from<'a>(bindings: &'a BTreeSet<Binding>, destination: &Destination) -> impl Iterator<Item = &'a Binding> {
    let first =
        Binding { destination: destination.clone(), routing_key: String::new(), arguments: super::Arguments::new() };
    bindings.range(first..)
}

pub(super) fn binding_change(vhost: &str, exchange: &str, binding: Binding) -> BindingChange {
    let Binding { destination, routing_key, arguments } = binding;
    BindingChange { vhost: vhost.to_owned(), exchange: exchange.to_owned(), destination, routing_key, arguments }
}
