//! Stores subscriptions in the catalog.
//!
//! Each subscription that is not direct is a binding of the session's queue. For a shared subscription, that binding only
//! records the membership, and the group's queue has the binding that routes.

use warren_broker::delivery::mqtt::Subscription;
use warren_broker::operations::{Change, OperationError, Operations};
use warren_catalog::{Arguments, Bind, Binding, Command, Destination, DestinationName, Value, Verb};
use warren_client_layer::channel::Declare;
use warren_client_layer::context::Topology;
use warren_client_layer::streams::QueueId;
use warren_client_layer::{ChannelError, MAX_SUBSCRIPTION_RESTARTS};
use warren_mqtt::topic;
use warren_mqtt_state::queues;

use crate::subscriptions::{Options, Path, is_shared, qos};

/// A session's view of the catalog.
pub(crate) struct Bindings {
    pub(crate) topology: Topology,
    pub(crate) exchange: String,
    /// The name of the session's queue.
    pub(crate) queue: String,
    /// Whether a binding's key differs from that of its filter, as is possible after an import. A filter's bindings can
    /// then be found only by reading all of them.
    pub(crate) has_foreign_keys: bool,
}

impl Bindings {
    /// Checks that the user may subscribe to a valid filter.
    pub(crate) async fn authorize(&self, filter: &str, path: Path) -> Result<(), OperationError> {
        let group = is_shared(filter).then(|| queues::group_queue(filter));
        let consumed = (path == Path::Queue).then_some(&self.queue).into_iter().chain(&group);
        let check = |operations: Operations<'_>| {
            let Operations { access, catalog, .. } = operations;
            operations.check_subscription(&self.exchange, without_group(filter))?;
            consumed.clone().try_for_each(|queue| access.check(catalog, Verb::Read, &access.queue(queue)))
        };
        self.topology.check(check).await
    }

    /// Like [`Self::authorize`], and also checks the permissions and the room to store the subscription, so that a refusal
    /// leaves no queue behind.
    pub(crate) async fn authorize_new(&self, filter: &str, path: Path) -> Result<(), OperationError> {
        self.authorize(filter, path).await?;
        if path != Path::Queue {
            return Ok(());
        }
        self.check_queue(&self.queue, Verb::Write).await?;
        let group = is_shared(filter).then(|| queues::group_queue(filter));
        if let Some(group) = &group {
            self.check_queue(group, Verb::Configure).await?;
            self.check_queue(group, Verb::Write).await?;
        }
        let check_room = |Operations { access, catalog, .. }: Operations<'_>| {
            let is_new = |queue: &&String| catalog.queue_named(&access.vhost, queue).is_err();
            match group.iter().chain([&self.queue]).filter(is_new).count() as u64 {
                0 => Ok(()),
                count => Ok(catalog.check_room_for_bindings(&access.vhost, &self.exchange, count)?),
            }
        };
        self.topology.check(check_room).await
    }

    async fn check_queue(&self, queue: &str, verb: Verb) -> Result<(), OperationError> {
        self.topology.check(|it| it.access.check(it.catalog, verb, &it.access.queue(queue))).await
    }

    /// The session's subscriptions, if it has a queue. Also sets [`Self::has_foreign_keys`].
    pub(crate) async fn load(&mut self) -> Result<Option<Vec<(String, Options)>>, OperationError> {
        let load = |operations: Operations<'_>| -> Result<_, OperationError> {
            if operations.catalog.queue_named(&operations.access.vhost, &self.queue).is_err() {
                return Ok(None);
            }
            let queue = operations.queue(&self.queue, Some(Verb::Read))?;
            let all: Vec<_> = self.of_queue(operations, queue, None).map(subscription).collect();
            let mut pairs = self.of_queue(operations, queue, None).zip(&all);
            Ok(Some((pairs.any(|(binding, (filter, _))| binding.routing_key != key(filter)), all)))
        };
        let Some((has_foreign_keys, all)) = self.topology.check(load).await? else { return Ok(None) };
        self.has_foreign_keys = has_foreign_keys;
        Ok(Some(all))
    }

    /// The filters of the stored subscriptions. Fails if the session has no queue.
    pub(crate) fn filters(&self, operations: Operations<'_>) -> Result<Vec<String>, OperationError> {
        let queue = operations.queue(&self.queue, None)?;
        Ok(self.of_queue(operations, queue, None).map(|binding| subscription(binding).0).collect())
    }

    /// Creates the session's queue. That of a clean session ends with its connection.
    pub(crate) async fn create_queue(&self, is_persistent: bool) -> Result<(), ChannelError> {
        self.check_queue(&self.queue, Verb::Read).await?;
        // A new connection then receives nothing until the messages of a failed one have returned, which keeps their order.
        let argument = is_persistent.then_some(("x-single-active-consumer", Value::Bool(true)));
        let declare =
            Declare { durable: is_persistent, exclusive: !is_persistent, ..declaration(&self.queue, argument) };
        self.topology.declare_queue(declare).await.map(drop)
    }

    /// Adds or replaces a subscription. The new binding comes first, so that no message is missed.
    pub(crate) async fn bind(&self, filter: &str, options: Options) -> Result<(), ChannelError> {
        let Options { qos, no_local, retain_as_published, identifier, .. } = options;
        let wanted =
            Subscription { filter: filter.to_owned(), qos: qos as u8, no_local, retain_as_published, identifier };
        self.bind_queue(&self.queue, &wanted).await?;
        self.unbind(filter, Some(&wanted.arguments())).await
    }

    /// Creates the queue of a shared subscription's group if it does not exist, and binds it.
    pub(crate) async fn create_group(&self, filter: &str) -> Result<(), ChannelError> {
        let name = queues::group_queue(filter);
        let declare = Declare { durable: true, ..declaration(&name, Some((queues::SHARE, Value::text(filter)))) };
        let subscription = Subscription { filter: without_group(filter).to_owned(), qos: 1, ..Subscription::default() };
        let mut restarts = 0..MAX_SUBSCRIPTION_RESTARTS;
        loop {
            self.topology.declare_queue(declare.clone()).await?;
            match self.bind_queue(&name, &subscription).await {
                // Another client, which found the group without members, has deleted the queue.
                Err(error) if error.is_missing_queue() && restarts.next().is_some() => {}
                result => return result,
            }
        }
    }

    async fn bind_queue(&self, queue: &str, subscription: &Subscription) -> Result<(), ChannelError> {
        let bind =
            |it: Operations<'_>| it.bind(self.request(it, queue, subscription.binding_key(), subscription.arguments()));
        self.topology.change(bind).await
    }

    /// Removes the bindings with this filter, except the one with the arguments `kept`. This needs no permission for the
    /// topic, so a client can leave a subscription that it may no longer make.
    pub(crate) async fn unbind(&self, filter: &str, kept: Option<&Arguments>) -> Result<(), ChannelError> {
        let key = (!self.has_foreign_keys).then(|| key(filter));
        let next = |operations: Operations<'_>| -> Result<Change, OperationError> {
            let queue = operations.queue(&self.queue, Some(Verb::Write))?;
            let is_stale = |binding: &&Binding| Some(&binding.arguments) != kept && subscription(binding).0 == filter;
            Ok(self.of_queue(operations, queue, key.as_deref()).find(is_stale).map(
                |Binding { routing_key, arguments, .. }| {
                    Command::Unbind(self.request(operations, &self.queue, routing_key.clone(), arguments.clone()))
                },
            ))
        };
        // There is more than one only after a failure in the middle of a replacement.
        let mut previous = None;
        while let Some(command) = self.topology.check(next).await?.filter(|command| previous.as_ref() != Some(command))
        {
            self.topology.change(|_| Ok(Some(command.clone()))).await?;
            previous = Some(command);
        }
        Ok(())
    }

    /// The bindings of a queue: all, or those with this key.
    fn of_queue<'a, 'k>(
        &self,
        operations: Operations<'a>,
        queue: QueueId,
        key: Option<&'k str>,
    ) -> impl Iterator<Item = &'a Binding> + use<'a, 'k> {
        let destination = Destination::Queue(queue);
        let routing_key = key.unwrap_or_default().to_owned();
        let first = Binding { destination: destination.clone(), routing_key, arguments: Arguments::new() };
        let exchange = operations.catalog.exchange(&operations.access.vhost, &self.exchange).ok();
        let from_first = exchange.map(|exchange| exchange.bindings.range(first..));
        from_first.into_iter().flatten().take_while(move |binding| {
            binding.destination == destination && key.is_none_or(|key| binding.routing_key == key)
        })
    }

    fn request(&self, operations: Operations<'_>, queue: &str, routing_key: String, arguments: Arguments) -> Bind {
        let vhost = operations.access.vhost.clone();
        let exchange = self.exchange.clone();
        let destination = DestinationName::Queue(queue.to_owned());
        Bind { vhost, exchange, destination, routing_key, arguments, owner: operations.owner }
    }
}

/// The type is explicit because a virtual host's default could be a stream, or have a delivery limit.
fn declaration(name: &str, argument: Option<(&str, Value)>) -> Declare {
    let arguments = [("x-queue-type", Value::text("classic"))].into_iter().chain(argument);
    let arguments = arguments.map(|(name, value)| (name.to_owned(), value)).collect();
    Declare { name: name.to_owned(), arguments, ..Declare::default() }
}

/// The key of the binding for a filter.
fn key(filter: &str) -> String {
    Subscription { filter: filter.to_owned(), ..Subscription::default() }.binding_key()
}

fn without_group(filter: &str) -> &str {
    topic::split_shared(filter).map_or(filter, |(_, filter)| filter)
}

/// A binding that was imported from RabbitMQ has only its key, and stands for a QoS 1 subscription.
fn subscription(binding: &Binding) -> (String, Options) {
    let Subscription { filter, qos: number, no_local, retain_as_published, identifier } =
        Subscription::from_arguments(&binding.arguments).unwrap_or_else(|| {
            let level = |word: &str| if word == "*" { "+".to_owned() } else { word.replace('/', ".") };
            let filter = binding.routing_key.split('.').map(level).collect::<Vec<_>>().join("/");
            Subscription { filter, qos: 1, ..Subscription::default() }
        });
    let qos = qos(if is_shared(&filter) { number.min(1) } else { number });
    (filter, Options { qos, no_local, retain_as_published, identifier, path: Path::Queue })
}
