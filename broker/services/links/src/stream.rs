//! Finds the offsets at which a link starts and ends in a stream, with short-lived consumers. AMQP has no request for
//! them, and the message count does not reveal them: the count lags behind, and reading does not lower it.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tracing::warn;
use warren_amqp::{FieldTable, Value};
use warren_amqp_client::{ClientError, Uri, socket};
use warren_broker::sites::identity::{PRODUCT, VERSION, has_property, is_warren};

use super::amqp10;
use super::connector::Connector;
use super::endpoints::INEQUIVALENT;
use super::ends::{Delivery, Source, open_source};
use super::error::LinkError;
use super::plan::{AckMode, LinkPlan, Origin, STREAM_OFFSET, SourcePlan, offset};
use super::position::Position;
use super::source::Consumer;

/// A consumer that starts at "last" gets the stream's last chunk. The chunk counts as complete
/// after [`TAIL_IDLE_TIMEOUT`] without a message, and in any case after this time.
const TAIL_TIMEOUT: Duration = Duration::from_secs(10);
const TAIL_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a shovel waits for the last message that it has copied, before it also looks for the stream's end.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait for one read.
const POLL: Duration = Duration::from_millis(50);
/// The prefetch of a consumer that looks for a first message, and of one that reads the last chunk. A longer chunk makes
/// the shovel start too early, which skips nothing.
const PREFETCH: u16 = 32;
const TAIL_PREFETCH: u16 = 10_000;

/// The position from which a shovel reads; `None` if its source is not a stream. `known` is the position that it has reached.
pub(super) async fn find_start(
    plan: &LinkPlan,
    connector: &Connector,
    uri: &Uri,
    known: Option<Position>,
) -> Result<Option<Position>, LinkError> {
    let configured = plan.source.consumer.get(STREAM_OFFSET);
    // A policy's shovel starts only after its stream was declared, and publishers do not wait for it.
    let default = Value::from(if plan.origin == Origin::Policy { "first" } else { "next" });
    let from = known.map(|it| offset(it.next.saturating_sub(1))).or_else(|| configured.clone()).unwrap_or(default);
    let Some(mut reader) = open_reader(plan, connector, uri, from.clone(), PREFETCH).await? else { return Ok(None) };
    let start = match (known, from.as_i64().and_then(|next| u64::try_from(next).ok())) {
        (Some(known), _) if has_position(plan, (connector, uri), &mut *reader, known).await? => Some(known),
        (Some(Position { next, .. }), _) => {
            warn!(link = %plan.key, offset = next, "the stream lacks the last message that was copied; starting at its beginning");
            Some(Position::default())
        }
        (None, Some(next)) => Some(Position { next, checksum: None }),
        (None, None) if from.as_str() == Some("first") => Some(Position::default()),
        (None, None) => {
            let Some(mut tail) = open_reader(plan, connector, uri, "last".into(), TAIL_PREFETCH).await? else {
                return Ok(None);
            };
            // Any other start may have older messages, which must not be missed because they are slow to arrive.
            let quiet = if from.as_str() == Some("next") { TAIL_IDLE_TIMEOUT } else { TAIL_TIMEOUT };
            let start = resolve(&mut *reader, &mut *tail, quiet).await?;
            let _ = tail.close().await;
            start
        }
    };
    // The answer is valid however the connection ends.
    let _ = reader.close().await;
    Ok(start)
}

/// Subscribes to the source at `from`; `None` if it is not a stream.
async fn open_reader(
    plan: &LinkPlan,
    connector: &Connector,
    uri: &Uri,
    from: Value,
    prefetch: u16,
) -> Result<Option<Box<dyn Source>>, LinkError> {
    // Without the shovel's filters, which could hide the messages that show the position.
    let unfiltered = LinkPlan {
        source: SourcePlan { consumer: FieldTable::default(), prefetch, ..plan.source.clone() },
        ack: AckMode::OnConfirm,
        ..plan.clone()
    };
    if let Some(address) = &plan.source.address {
        let mut reader = match amqp10::Consumer::open(&unfiltered, connector, uri, address, Some(from)).await {
            Err(error) if amqp10::refuses_offset(&error) => return Ok(None),
            opened => Box::new(opened?),
        };
        reader.consume(None);
        return Ok(Some(reader));
    }
    let mut reader = Box::new(Consumer::open(&unfiltered, connector, uri, Some(from)).await?);
    if plan.source.consumer.get(STREAM_OFFSET).is_some() || rejects_offsets_in_queues(&reader.server_properties()) {
        match reader.consume_now().await {
            Err(ClientError::Closed { code: INEQUIVALENT, .. }) => {}
            started => return started.map(|()| Some(reader as Box<dyn Source>)).map_err(LinkError::source),
        }
    }
    let _ = reader.close().await;
    Ok(None)
}

/// Whether a broker refuses `x-stream-offset` for other queues. One that ignored it would deliver their messages.
fn rejects_offsets_in_queues(server: &FieldTable) -> bool {
    let version = server.get(VERSION);
    let numbers = version.as_ref().and_then(Value::as_str).unwrap_or_default().split('.');
    let numbers: Vec<u32> = numbers.map_while(|number| number.parse().ok()).collect();
    is_warren(server) || has_property(server, PRODUCT, "RabbitMQ") && numbers[..] >= [3, 10][..]
}

/// Whether the stream is the one in which a position was reached. If it was deleted and declared again, or restored from
/// an older copy, the offsets before the position belong to messages that were never copied. `reader` starts at the message
/// before the position.
///
/// Silence proves nothing, because the stream may be paused or have no leader. It must also show that it ends earlier.
async fn has_position(
    plan: &LinkPlan,
    (connector, uri): (&Connector, &Uri),
    reader: &mut dyn Source,
    position: Position,
) -> Result<bool, LinkError> {
    if position.checksum.is_none() {
        return Ok(true);
    }
    let started = Instant::now();
    while started.elapsed() < VERIFY_TIMEOUT || reader.ready() >= Some(position.next) {
        if let Some(is_same) = compare(reader, position).await? {
            return Ok(is_same);
        }
    }
    let mut tail =
        open_reader(plan, connector, uri, "last".into(), TAIL_PREFETCH).await?.ok_or(LinkError::Unverified)?;
    // In AMQP 1.0, an empty stream is indistinguishable from an unresponsive one.
    let is_empty = plan.source.address.is_none() && tail.ready() == Some(0);
    let mut answered = is_empty.then(Instant::now);
    let mut end = 0;
    let verdict = loop {
        if let Some(last) = read(&mut *tail).await?.last().and_then(Delivery::position) {
            end = last.next;
            answered.get_or_insert_with(Instant::now);
        }
        if let Some(is_same) = compare(reader, position).await? {
            break Ok(is_same);
        }
        if answered.is_some_and(|since| since.elapsed() >= TAIL_TIMEOUT) {
            break if end < position.next { Ok(false) } else { Err(LinkError::Unverified) };
        }
    };
    // The verdict is valid however the connection ends.
    let _ = tail.close().await;
    verdict
}

/// Reads once, and returns whether the message before the position is the expected one, if it has arrived.
async fn compare(reader: &mut dyn Source, position: Position) -> Result<Option<bool>, LinkError> {
    let mut reached = read(reader).await?.into_iter().filter_map(|delivery| delivery.position());
    let found = reached.find(|found| found.next >= position.next);
    // A later message is the first one that retention or compaction has left.
    Ok(found.map(|found| found == position || found.next > position.next))
}

/// Turns a start that is relative to the present into a position. That is the first message of `reader`, or else the end
/// of the stream, which `tail` shows. `reader` is already subscribed, so it misses nothing that is published meanwhile.
async fn resolve(
    reader: &mut dyn Source,
    tail: &mut dyn Source,
    quiet: Duration,
) -> Result<Option<Position>, LinkError> {
    let mut end = (tail.ready() == Some(0)).then(Position::default);
    let mut changed = Instant::now();
    loop {
        if let Some(last) = read(tail).await?.last() {
            let Some(position) = last.position() else { return Ok(None) };
            end = Some(position);
            changed = Instant::now();
        }
        if let Some(first) = read(reader).await?.first() {
            return Ok(first.offset.map(|next| Position { next, checksum: None }));
        }
        if end.is_some() && changed.elapsed() >= quiet {
            return Ok(end);
        }
    }
}

/// The deliveries of one read. They are never acknowledged, in case the source is a queue at a broker that ignores offsets.
async fn read(reader: &mut dyn Source) -> Result<Vec<Delivery>, LinkError> {
    reader.connection().keep_alive().map_err(LinkError::source)?;
    socket::turn(reader.connection(), sleep(POLL)).await.map_err(LinkError::source)?;
    std::iter::from_fn(|| reader.next().transpose()).collect()
}

/// The last offset of the stream that a link copies; `None` if the stream is empty.
pub(super) async fn last_offset(
    plan: &LinkPlan,
    connector: &Connector,
    attempt: usize,
) -> Result<Option<u64>, LinkError> {
    let mut source = open_source(plan, connector, attempt, Some("last".into())).await?;
    let is_empty = source.ready() == Some(0);
    source.consume(None);
    let mut last = None;
    let by = Instant::now() + TAIL_TIMEOUT;
    while Instant::now() < by {
        // A stream that was just written to may still report a length of 0.
        let limit = if last.is_some() || is_empty { TAIL_IDLE_TIMEOUT } else { TAIL_TIMEOUT };
        let Ok(turned) = timeout(limit, socket::turn(source.connection(), std::future::pending())).await else { break };
        turned.map_err(LinkError::source)?;
        while let Some(delivery) = source.next()? {
            source.acknowledge(delivery.tag, false);
            last = last.max(delivery.offset);
        }
    }
    if last.is_none() && !is_empty { Err(LinkError::NoEnd) } else { Ok(last) }
}
