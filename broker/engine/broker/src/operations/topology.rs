//! Declares, deletes and binds exchanges and queues.

use warren_catalog::links::{self, LinkConflict};
use warren_catalog::{
    Bind, Binding, Command, DeclareExchange, DeclareQueue, DeprecatedFeature, Destination, DestinationName,
    ExchangeKind, Owner, Refusal, Resource, State, Verb,
};
use warren_types::QueueId;

use super::mqtt::check_filter;
use super::{Access, OperationError, SELECTOR, selectors};
use crate::catalog::vhosts::with_default_type;
use crate::delivery::mqtt::{Subscription, filter_of};

/// Checks the operations of one user against the current catalog.
#[derive(Clone, Copy)]
pub struct Operations<'a> {
    /// The catalog as this node has applied it.
    pub catalog: &'a State,
    /// The user and the vhost.
    pub access: &'a Access,
    /// The user's connection, which may own exclusive queues.
    pub owner: Owner,
}

/// The command that the cluster has to agree on, or `None` if nothing changes.
pub type Change = Option<Command>;

/// The result of declaring a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Present {
    /// The queue exists as declared, with this name.
    Queue(QueueId, String),
    /// The queue does not exist as declared, so this command has to be proposed. The caller adds the live nodes.
    No(Box<DeclareQueue>),
}

/// Removes line breaks from a queue's name, as RabbitMQ does.
#[must_use]
pub fn queue_name(requested: &str) -> String {
    requested.replace(['\r', '\n'], "")
}

/// Removes line breaks from the name of an exchange that is declared or deleted.
///
/// # Errors
/// The default exchange can be neither declared nor deleted.
pub fn exchange_name(requested: &str) -> Result<String, OperationError> {
    let name = queue_name(requested);
    if name.is_empty() { Err(Refusal::DefaultExchange.into()) } else { Ok(name) }
}

impl Operations<'_> {
    /// Declares an exchange.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub fn declare_exchange(&self, declare: DeclareExchange) -> Result<Change, OperationError> {
        let resource = self.access.exchange(&declare.name);
        self.access.check(self.catalog, Verb::Configure, &resource)?;
        self.access.check_forwarding(self.catalog, &resource, &declare.arguments, "alternate-exchange")?;
        self.check_tap(&declare)?;
        self.catalog.check_room_for_exchange(&declare)?;
        if self.catalog.exchange(&declare.vhost, &declare.name).is_err() && !declare.internal {
            refuse(self.catalog.policies().exchange_conflict(&declare.vhost, &declare.name, declare.kind))?;
        }
        let has_queue = matches!(declare.kind, ExchangeKind::Delayed | ExchangeKind::RecentHistory);
        if has_queue && self.catalog.exchange(&declare.vhost, &declare.name).is_err() {
            self.catalog.check_room_for_hidden(&declare.vhost, &declare.name)?;
        }
        let exists = self.catalog.exchange(&declare.vhost, &declare.name).is_ok_and(|exchange| {
            exchange.kind == declare.kind
                && exchange.durable == declare.durable
                && exchange.auto_delete == declare.auto_delete
                && exchange.internal == declare.internal
                && exchange.arguments == declare.arguments
        });
        Ok((!exists).then_some(Command::DeclareExchange(declare)))
    }

    /// A tap needs the permissions of a binding to its source. Topic permissions can be enforced only on a tap of type
    /// topic.
    fn check_tap(&self, declare: &DeclareExchange) -> Result<(), OperationError> {
        let Some(source) = links::tapped(&declare.arguments) else { return Ok(()) };
        if source.is_empty() {
            return Err(Refusal::DefaultExchange.into());
        }
        let resource = self.access.exchange(source);
        self.access.check(self.catalog, Verb::Read, &resource)?;
        if declare.kind != ExchangeKind::Topic && self.access.limits_topics(self.catalog, source) {
            return Err(OperationError::AccessRefused(format!("topic permissions forbid reading all of {resource}")));
        }
        Ok(())
    }

    /// Deletes an exchange, if there is one.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub fn delete_exchange(&self, name: &str, if_unused: bool) -> Result<Change, OperationError> {
        let resource = self.access.exchange(name);
        if name.starts_with("amq.") {
            return Err(Refusal::SystemExchange(resource).into());
        }
        self.access.check(self.catalog, Verb::Configure, &resource)?;
        let vhost = self.access.vhost.clone();
        let exists = self.catalog.exchange(&vhost, name).is_ok();
        Ok(exists.then(|| Command::DeleteExchange { vhost, name: name.to_owned(), if_unused }))
    }

    /// Declares a queue.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub fn declare_queue(&self, declare: DeclareQueue) -> Result<Present, OperationError> {
        declare.check_name()?;
        let declare = self.catalog.relax_redeclaration(with_default_type(self.catalog, declare));
        let resource = self.access.queue(&declare.name);
        self.access.check(self.catalog, Verb::Configure, &resource)?;
        let Ok((id, queue)) = self.catalog.queue_named(&declare.vhost, &declare.name) else {
            self.check_features(&declare)?;
            self.catalog.check_room(&declare.vhost, &declare.name)?;
            refuse(self.catalog.policies().declaration_conflict(&declare))?;
            warren_catalog::streams::check_compaction(&resource, &declare.arguments)?;
            selectors::check_queue(self.catalog, &resource, &declare.arguments)?;
            self.access.check_forwarding(self.catalog, &resource, &declare.arguments, "x-dead-letter-exchange")?;
            return Ok(Present::No(Box::new(declare)));
        };
        if queue.arguments.get(SELECTOR) != declare.arguments.get(SELECTOR) {
            return Err(OperationError::PreconditionFailed(format!("inequivalent arg '{SELECTOR}' for {resource}")));
        }
        let same = (queue.durable == declare.durable || declare.exclusive)
            && queue.auto_delete == declare.auto_delete
            && queue.exclusive == declare.exclusive.then_some(declare.owner)
            && *queue.arguments == declare.arguments;
        Ok(if same { Present::Queue(id, declare.name) } else { Present::No(Box::new(declare)) })
    }

    /// Refuses a new queue that needs a denied feature. As in RabbitMQ, only classic queues have a master locator.
    fn check_features(&self, declare: &DeclareQueue) -> Result<(), OperationError> {
        let is_classic = warren_catalog::queue_type(&declare.arguments) == warren_policy::QueueType::Classic;
        let features = [
            (DeprecatedFeature::TransientNonexclQueues, !declare.durable && !declare.exclusive),
            (
                DeprecatedFeature::QueueMasterLocator,
                is_classic && declare.arguments.contains_key("x-queue-master-locator"),
            ),
        ];
        let denied = features.into_iter().find(|(feature, is_used)| *is_used && self.catalog.denies(*feature));
        denied.map_or(Ok(()), |(feature, _)| Err(OperationError::Denied(feature)))
    }

    /// Checks that the user may declare a queue or an exchange passively. With the semantics of RabbitMQ 4.3, that needs
    /// any one permission for it.
    ///
    /// # Errors
    /// [`OperationError::AccessRefused`], as for a declaration.
    pub fn check_passive(&self, resource: &Resource) -> Result<(), OperationError> {
        if !self.catalog.follows_4_3() {
            return Ok(());
        }
        let check = |verb| self.access.check(self.catalog, verb, resource);
        check(Verb::Read).or_else(|_| check(Verb::Write)).or_else(|_| check(Verb::Configure))
    }

    /// Finds a queue. The user needs the given permission, and no other connection may own the
    /// queue.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub fn queue(&self, name: &str, verb: Option<Verb>) -> Result<QueueId, OperationError> {
        let resource = self.access.queue(name);
        if let Some(verb) = verb {
            self.access.check(self.catalog, verb, &resource)?;
        }
        let (id, queue) = self.catalog.queue_named(&self.access.vhost, name)?;
        match queue.exclusive {
            Some(owner) if owner != self.owner => Err(Refusal::Locked(resource).into()),
            _ => Ok(id),
        }
    }

    /// Binds a queue or an exchange to an exchange.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub fn bind(&self, bind: Bind) -> Result<Change, OperationError> {
        let destination = self.destination(&bind, true)?;
        self.check_source(&bind)?;
        let tap = self.catalog.exchange(&bind.vhost, &bind.exchange).ok();
        if let Some(source) = tap.and_then(|tap| links::tapped(&tap.arguments)) {
            self.check_source(&Bind { exchange: source.to_owned(), ..bind.clone() })?;
        }
        filter_of(&bind.arguments).map(check_filter).transpose()?;
        // If both ends are missing, RabbitMQ reports the source.
        let source = self.catalog.exchange(&bind.vhost, &bind.exchange)?;
        let binding = binding(&bind, destination?);
        if source.bindings.contains(&binding) {
            return Ok(None);
        }
        self.check_partition_change(&bind.exchange, &binding)?;
        self.catalog.check_room_for_bindings(&bind.vhost, &bind.exchange, 1)?;
        Ok(Some(Command::Bind(bind)))
    }

    /// Checks the permissions to declare a queue, bind it to an exchange with a key, and consume from it. A request that
    /// takes these steps calls this first, so that a refusal leaves nothing behind.
    ///
    /// # Errors
    /// A permission is missing, the exchange does not exist, or the vhost has no room for the binding.
    pub fn check_new_consumer(&self, queue: &str, source: Option<(&str, &str)>) -> Result<(), OperationError> {
        let resource = self.access.queue(queue);
        self.access.check(self.catalog, Verb::Configure, &resource)?;
        if let Some((exchange, key)) = source {
            self.access.check(self.catalog, Verb::Write, &resource)?;
            self.check_source(&Bind::queue(&self.access.vhost, exchange, queue, key, self.owner))?;
            self.catalog.exchange(&self.access.vhost, exchange)?;
            if self.catalog.queue_named(&self.access.vhost, queue).is_err() {
                self.catalog.check_room_for_bindings(&self.access.vhost, exchange, 1)?;
            }
        }
        self.access.check(self.catalog, Verb::Read, &resource)
    }

    /// Removes a binding. Succeeds even if the binding, its source or its destination does not exist.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub fn unbind(&self, bind: Bind) -> Result<Change, OperationError> {
        let destination = self.destination(&bind, false)?;
        self.check_source(&bind)?;
        let destination = match destination {
            Err(error) if error.is_not_found() => return Ok(None),
            other => other?,
        };
        let binding = binding(&bind, destination);
        let is_bound =
            self.catalog.exchange(&bind.vhost, &bind.exchange).is_ok_and(|it| it.bindings.contains(&binding));
        if !is_bound {
            return Ok(None);
        }
        self.check_partition_change(&bind.exchange, &binding)?;
        Ok(Some(Command::Unbind(bind)))
    }

    /// The bindings that differ from `like` at most in their arguments. As in RabbitMQ, listing them needs no permission
    /// on either end.
    ///
    /// # Errors
    /// The user has lost access to the virtual host.
    pub fn bindings_like(&self, like: &Bind) -> Result<Vec<Bind>, OperationError> {
        self.access.check_vhost(self.catalog)?;
        let vhost = &self.access.vhost;
        let destination = match &like.destination {
            DestinationName::Exchange(name) => Some(Destination::Exchange(name.clone())),
            DestinationName::Queue(name) => {
                self.catalog.queue_named(vhost, name).ok().map(|it| Destination::Queue(it.0))
            }
        };
        let all = self.catalog.exchange(vhost, &like.exchange).into_iter().flat_map(|exchange| &exchange.bindings);
        let found =
            all.filter(|it| Some(&it.destination) == destination.as_ref() && it.routing_key == like.routing_key);
        Ok(found.map(|it| Bind { arguments: it.arguments.clone(), ..like.clone() }).collect())
    }

    /// Looks up the destination of a binding. The outer error means that the user may not bind it. The inner error
    /// means that it does not exist or, with `check_owner`, that another connection owns it.
    fn destination(
        &self,
        bind: &Bind,
        check_owner: bool,
    ) -> Result<Result<Destination, OperationError>, OperationError> {
        let vhost = &self.access.vhost;
        let write = Verb::Write;
        Ok(match &bind.destination {
            DestinationName::Exchange(name) => {
                self.access.check(self.catalog, write, &self.access.exchange(name))?;
                if name.is_empty() {
                    return Err(Refusal::DefaultExchange.into());
                }
                let found = self.catalog.exchange(vhost, name);
                found.map(|_| Destination::Exchange(name.clone())).map_err(OperationError::from)
            }
            DestinationName::Queue(name) => {
                self.access.check(self.catalog, write, &self.access.queue(name))?;
                // The owner does not matter here: the catalog refuses to remove another connection's bindings.
                let lookup = || self.catalog.queue_named(vhost, name).map(|(id, _)| id).map_err(OperationError::from);
                let found = if check_owner { self.queue(name, None) } else { lookup() };
                found.map(Destination::Queue)
            }
        })
    }

    fn check_source(&self, bind: &Bind) -> Result<(), OperationError> {
        if bind.exchange.is_empty() {
            return Err(Refusal::DefaultExchange.into());
        }
        self.access.check(self.catalog, Verb::Read, &self.access.exchange(&bind.exchange))?;
        // A subscription routes by its filter, whatever its key is.
        if let Some(subscription) = Subscription::from_arguments(&bind.arguments) {
            match self.check_subscription(&bind.exchange, &subscription.filter) {
                Err(error) if !error.is_not_found() => return Err(error),
                _ if bind.routing_key == subscription.binding_key() => return Ok(()),
                _ => {}
            }
        }
        if self.catalog.exchange(&bind.vhost, &bind.exchange).is_ok_and(|source| source.kind == ExchangeKind::Topic) {
            self.access.check_topic(self.catalog, Verb::Read, &bind.exchange, &bind.routing_key)?;
        }
        Ok(())
    }
}

/// Fails for a new object that the mode of its policy does not support.
pub(super) fn refuse(conflict: Option<LinkConflict>) -> Result<(), OperationError> {
    let refused = conflict.filter(|conflict| conflict.is_refused);
    refused.map_or(Ok(()), |conflict| Err(OperationError::PreconditionFailed(conflict.to_string())))
}

fn binding(bind: &Bind, destination: Destination) -> Binding {
    Binding { destination, routing_key: bind.routing_key.clone(), arguments: bind.arguments.clone() }
}
