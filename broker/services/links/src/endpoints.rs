//! Sets up both ends of a link before the first message: connects, and declares the queues and
//! exchanges that the link needs.

use warren_amqp::{Arguments, FieldTable, Method, ShortStr, channel, confirm, exchange, queue};
use warren_amqp_client::{CHANNEL, Client, ClientError, Uri};
use warren_broker::sites::supports_links;

use super::connector::Connector;
use super::plan::{Federated, Flags, From, QueuePlan, To};

pub(super) const NOT_FOUND: u16 = 404;
pub(super) const INEQUIVALENT: u16 = 406;
pub(super) const COMMAND_INVALID: u16 = 503;

/// Parts of the texts with which Warren and RabbitMQ report [`NOT_FOUND`] for a queue that exists but is unavailable.
const UNAVAILABLE: [&str; 4] = ["down or inaccessible", "due to timeout", "failed to restart", "stopped by supervisor"];

/// Sends a request. If the broker closes the channel with the code `refusal`, it opens the channel again and returns `None`.
pub(super) async fn try_call(
    client: &mut Client,
    request: &impl Arguments,
    refusal: u16,
) -> Result<Option<Method>, ClientError> {
    match client.call(CHANNEL, request).await {
        Err(error @ ClientError::Closed { code: NOT_FOUND, .. }) if is_unavailable(&error) => Err(error),
        Err(ClientError::Closed { code, .. }) if code == refusal => {
            client.out.arguments(CHANNEL, &channel::CloseOk);
            client.call(CHANNEL, &channel::Open::default()).await.map(|_| None)
        }
        answer => answer.map(Some),
    }
}

fn is_unavailable(error: &ClientError) -> bool {
    let text = error.to_string();
    UNAVAILABLE.iter().any(|part| text.contains(part))
}

/// Whether an exchange exists.
pub(super) async fn has_exchange(client: &mut Client, exchange: ShortStr) -> Result<bool, ClientError> {
    let passive = exchange::Declare { exchange, passive: true, ..Default::default() };
    Ok(try_call(client, &passive, NOT_FOUND).await?.is_some())
}

/// Connects to the source.
pub(super) async fn open_source(
    connector: &Connector,
    uri: &Uri,
    name: &str,
    from: &From,
) -> Result<(Client, queue::DeclareOk), ClientError> {
    match from {
        From::Queue(plan) => ensure(connector, uri, name, plan).await,
        From::Exchange { name: exchange, key } => {
            let mut client = connector.connect(uri, name).await?;
            let own = queue::Declare { exclusive: true, ..Default::default() };
            let declared = declare(&mut client, &own).await?;
            bind(&mut client, &declared.queue, exchange, key, FieldTable::default()).await?;
            Ok((client, declared))
        }
        From::Federated(from) => take_over(connector, uri, name, &from.queue).await,
    }
}

/// Declares a link's buffer. An existing one may have the TTL or the expiry of an earlier link, which Warren replaces.
async fn take_over(
    connector: &Connector,
    uri: &Uri,
    name: &str,
    plan: &QueuePlan,
) -> Result<(Client, queue::DeclareOk), ClientError> {
    let (mut client, found) = ensure(connector, uri, name, plan).await?;
    let Some(arguments) = plan.arguments.clone().filter(|_| supports_links(client.server_properties())) else {
        return Ok((client, found));
    };
    let active = queue::Declare { queue: found.queue, durable: true, arguments, ..Default::default() };
    match declare(&mut client, &active).await {
        // An operator has declared the queue, with arguments of their own.
        Err(ClientError::Closed { code: INEQUIVALENT, .. }) => ensure(connector, uri, name, plan).await,
        declared => declared.map(|declared| (client, declared)),
    }
}

/// Declares an upstream's exchange if it is missing. An existing exchange may have any type.
pub(super) async fn ensure_exchange(
    connector: &Connector,
    uri: &Uri,
    name: &str,
    from: &Federated,
) -> Result<(), ClientError> {
    let mut client = connector.connect(uri, name).await?;
    let exchange = ShortStr::truncated(&from.exchange);
    if !has_exchange(&mut client, exchange.clone()).await? {
        let kind = ShortStr::truncated(&from.kind);
        let arguments = from.arguments.clone();
        let Flags { durable, auto_delete } = from.flags;
        let declare = exchange::Declare { exchange, kind, durable, auto_delete, arguments, ..Default::default() };
        client.call(CHANNEL, &declare).await?;
    }
    client.close().await
}

/// Connects to the target, and turns on publisher confirms if `confirms` is set.
pub(super) async fn open_target(
    connector: &Connector,
    uri: &Uri,
    name: &str,
    to: &To,
    confirms: bool,
) -> Result<Client, ClientError> {
    let mut client = match to {
        To::Queue(plan) => ensure(connector, uri, name, plan).await?.0,
        To::Exchange { .. } => connector.connect(uri, name).await?,
    };
    if confirms {
        let Method::ConfirmSelectOk(_) = client.call(CHANNEL, &confirm::Select::default()).await? else {
            return Err(client.unexpected("reply to confirm.select"));
        };
    }
    Ok(client)
}

/// Declares a queue if it is missing. An existing queue may have any arguments.
async fn ensure(
    connector: &Connector,
    uri: &Uri,
    name: &str,
    plan: &QueuePlan,
) -> Result<(Client, queue::DeclareOk), ClientError> {
    let mut client = connector.connect(uri, name).await?;
    let queue = ShortStr::truncated(&plan.name);
    let passive = queue::Declare { queue: queue.clone(), passive: true, ..Default::default() };
    match (declare(&mut client, &passive).await, &plan.arguments) {
        (Err(ClientError::Closed { code: NOT_FOUND, .. }), Some(arguments)) => {
            // The refusal closed the channel, and a client has only one.
            let mut client = connector.connect(uri, name).await?;
            let Flags { durable, auto_delete } = plan.flags;
            let arguments = arguments.clone();
            let active = queue::Declare { queue, durable, auto_delete, arguments, ..Default::default() };
            let declared = declare(&mut client, &active).await?;
            Ok((client, declared))
        }
        (declared, _) => declared.map(|declared| (client, declared)),
    }
}

async fn declare(client: &mut Client, declare: &queue::Declare) -> Result<queue::DeclareOk, ClientError> {
    match client.call(CHANNEL, declare).await? {
        Method::QueueDeclareOk(declared) => Ok(declared),
        _ => Err(client.unexpected("reply to queue.declare")),
    }
}

async fn bind(
    client: &mut Client,
    queue: &ShortStr,
    exchange: &str,
    key: &str,
    arguments: FieldTable,
) -> Result<(), ClientError> {
    let bind = queue::Bind {
        queue: queue.clone(),
        exchange: ShortStr::truncated(exchange),
        routing_key: ShortStr::truncated(key),
        arguments,
        ..Default::default()
    };
    match client.call(CHANNEL, &bind).await? {
        Method::QueueBindOk(_) => Ok(()),
        _ => Err(client.unexpected("reply to queue.bind")),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn an_unavailable_queue_does_not_count_as_missing() {
        let not_found = |text: &str| ClientError::Closed {
            uri: Box::new("amqp://upstream".parse().unwrap()),
            code: NOT_FOUND,
            text: ShortStr::truncated(text),
        };
        for text in [
            "NOT_FOUND - the queue has no leader: its nodes are down or inaccessible",
            "NOT_FOUND - home node 'rabbit@a' of durable queue 'q' in vhost '/' is down or inaccessible",
            "NOT_FOUND - queue 'q' in vhost '/' process is stopped by supervisor",
        ] {
            assert!(is_unavailable(&not_found(text)), "{text}");
        }
        assert!(!is_unavailable(&not_found("NOT_FOUND - no queue 'q' in vhost '/'")));
    }
}
