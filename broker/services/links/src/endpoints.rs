//! Sets up both ends of a link before the first message: connects, and declares the queues and
//! bindings that the link needs.

use warren_amqp::{FieldTable, Method, ShortStr, confirm, exchange, queue};
use warren_amqp_client::{CHANNEL, Client, ClientError, Uri};

use super::connector::Connector;
use super::plan::{From, QueuePlan, To};

const NOT_FOUND: u16 = 404;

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
            let own = queue::Declare { exclusive: true, auto_delete: true, ..Default::default() };
            let declared = declare(&mut client, &own).await?;
            bind(&mut client, &declared.queue, exchange, key, FieldTable::default()).await?;
            Ok((client, declared))
        }
        From::Federated { exchange, kind, queue, bindings, .. } => {
            let theirs = exchange::Declare {
                exchange: ShortStr::truncated(exchange),
                kind: ShortStr::truncated(kind),
                durable: true,
                ..Default::default()
            };
            if !is_there(connector, uri, name, exchange).await? {
                connector.connect(uri, name).await?.call(CHANNEL, &theirs).await?;
            }
            let (mut client, declared) = ensure(connector, uri, name, queue).await?;
            bind_anew(&mut client, exchange, bindings, queue).await?;
            Ok((client, declared))
        }
    }
}

/// The two exchanges between an upstream's exchange and a link's queue there: the permanent one,
/// and one that replaces it while the permanent one is rebuilt.
fn between(queue: &QueuePlan) -> [String; 2] {
    ["A", "B"].map(|which| format!("{} {which}", queue.name))
}

/// Binds a link's queue to its upstream's exchange with the current bindings. The previous ones
/// are not known: another node may have made them, and may have stopped half way.
///
/// At every moment one of the two exchanges has all wanted bindings, so the queue misses nothing.
/// It gets no duplicates either: a broker routes a message to a queue once, however many paths
/// lead there.
async fn bind_anew(
    client: &mut Client,
    exchange: &str,
    bindings: &[(String, FieldTable)],
    queue: &QueuePlan,
) -> Result<(), ClientError> {
    // Two nodes that did this at once, as when a link has just moved, would delete each other's
    // exchanges. The exclusive queue is a lock, which is released with its connection.
    let lock = ShortStr::truncated(&format!("{} lock", queue.name));
    declare(client, &queue::Declare { queue: lock.clone(), exclusive: true, ..Default::default() }).await?;
    let [lasting, meanwhile] = between(queue);
    // The exchange may exist with more bindings than are wanted, which is harmless for a moment.
    bind_through(client, &meanwhile, exchange, bindings, queue).await?;
    delete_exchange(client, &lasting).await?;
    bind_through(client, &lasting, exchange, bindings, queue).await?;
    delete_exchange(client, &meanwhile).await?;
    client.call(CHANNEL, &queue::Delete { queue: lock, ..Default::default() }).await.map(drop)
}

/// Binds a link's queue to an upstream's exchange by way of the exchange `between`, which gets
/// all the bindings.
async fn bind_through(
    client: &mut Client,
    between: &str,
    exchange: &str,
    bindings: &[(String, FieldTable)],
    queue: &QueuePlan,
) -> Result<(), ClientError> {
    let fanout = exchange::Declare {
        exchange: ShortStr::truncated(between),
        kind: ShortStr::truncated("fanout"),
        durable: true,
        internal: true,
        ..Default::default()
    };
    client.call(CHANNEL, &fanout).await?;
    for (key, arguments) in bindings {
        let bind = exchange::Bind {
            destination: ShortStr::truncated(between),
            source: ShortStr::truncated(exchange),
            routing_key: ShortStr::truncated(key),
            arguments: arguments.clone(),
            ..Default::default()
        };
        client.call(CHANNEL, &bind).await?;
    }
    bind(client, &ShortStr::truncated(&queue.name), between, "", FieldTable::default()).await
}

/// Removes what a federated exchange's link declared at its upstream. With `if_empty`, which is
/// for sites, the queue is not removed while it has messages, as these must not be lost.
pub(super) async fn retire(
    connector: &Connector,
    uri: &Uri,
    name: &str,
    queue: &QueuePlan,
    if_empty: bool,
) -> Result<(), ClientError> {
    let mut client = connector.connect(uri, name).await?;
    for exchange in between(queue) {
        delete_exchange(&mut client, &exchange).await?;
    }
    let delete = queue::Delete { queue: ShortStr::truncated(&queue.name), if_empty, ..Default::default() };
    client.call(CHANNEL, &delete).await?;
    client.close().await
}

async fn delete_exchange(client: &mut Client, name: &str) -> Result<(), ClientError> {
    let delete = exchange::Delete { exchange: ShortStr::truncated(name), ..Default::default() };
    client.call(CHANNEL, &delete).await.map(drop)
}

/// Whether an exchange exists. It takes a connection of its own, since a negative answer closes
/// the channel.
async fn is_there(connector: &Connector, uri: &Uri, name: &str, exchange: &str) -> Result<bool, ClientError> {
    let mut client = connector.connect(uri, name).await?;
    let passive = exchange::Declare { exchange: ShortStr::truncated(exchange), passive: true, ..Default::default() };
    match client.call(CHANNEL, &passive).await {
        Ok(_) => Ok(true),
        Err(ClientError::Closed { code: NOT_FOUND, .. }) => Ok(false),
        Err(error) => Err(error),
    }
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
            return Err(client.unexpected("answer to confirm.select"));
        };
    }
    Ok(client)
}

/// Declares a queue unless it exists, whatever its arguments are then.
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
            let active = queue::Declare { queue, durable: true, arguments: arguments.clone(), ..Default::default() };
            let declared = declare(&mut client, &active).await?;
            Ok((client, declared))
        }
        (declared, _) => declared.map(|declared| (client, declared)),
    }
}

async fn declare(client: &mut Client, declare: &queue::Declare) -> Result<queue::DeclareOk, ClientError> {
    match client.call(CHANNEL, declare).await? {
        Method::QueueDeclareOk(declared) => Ok(declared),
        _ => Err(client.unexpected("answer to queue.declare")),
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
        _ => Err(client.unexpected("answer to queue.bind")),
    }
}
