//! `warren bench`: measures the speed of any AMQP 0-9-1, AMQP 1.0, STOMP or MQTT broker.

mod mqtt;

use std::process::ExitCode;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde::Serialize;
use tokio::runtime::Runtime;
use warren_amqp::uri::Uri;
use warren_amqp::{ShortStr, Value};
use warren_config::Period;
use warren_load::{Extent, Mover, MoverPlan, Protocol, Quantiles, Report, STAMP_SIZE, Topology, Workload};
use warren_types::plural;

use super::error::ValueError;
use super::removal::{Consent, Item};
use super::{CliError, client, output};

/// The options that have no meaning for a fan-out or for idle connections.
const QUEUE_OPTIONS: [&str; 7] = ["publishers", "consumers", "queues", "prefetch", "no_ack", "rate", "messages"];

/// The default prefix of the queue names.
const QUEUE_PREFIX: &str = "bench";

/// What to measure.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "By default, measures throughput. With --rate, measures latency from the time when each message was \
                  due to be sent. With --fill, builds up a backlog and then consumes it."
)]
pub(super) struct Args {
    /// The broker to connect to; repeatable. Publishers use the first URI, consumers the second, and additional
    /// clients the following ones in turn. `@FILE` reads the URI from a file.
    #[arg(long, value_name = "URI", default_value = "amqp://guest:guest@127.0.0.1:5672", value_parser = uri)]
    uri: Vec<Uri>,
    /// The protocol of publishers and consumers. AMQP 1.0 uses the addresses /queues/NAME. STOMP uses the destinations
    /// /amq/queue/NAME and URIs such as stomp://guest:guest@127.0.0.1:61613. MQTT 5 uses the topics NAME, URIs such as
    /// mqtt://guest:guest@127.0.0.1:1883, and QoS 1 with persistent sessions unless --window is 0 or --no-ack is set.
    #[arg(long, default_value = "amqp091", value_parser = protocol())]
    protocol: Protocol,
    /// The AMQP 0-9-1 URI at which the queues are declared and deleted. Default: the first --uri, except with STOMP.
    #[arg(long, value_name = "URI", value_parser = client::uri)]
    declare_uri: Option<Uri>,
    /// Do not declare, purge or delete the queues, as a broker without AMQP 0-9-1 requires.
    #[arg(long, conflicts_with_all = ["declare_uri", "queue_type", "arguments", "groups", "partitions"])]
    predeclared: bool,
    /// Number of publishers, each with its own connection.
    #[arg(long, value_name = "N", default_value_t = 1)]
    publishers: usize,
    /// Number of consumers, each with its own connection.
    #[arg(long, value_name = "N", default_value_t = 1)]
    consumers: usize,
    /// Number of queues. Publishers and consumers are distributed across them.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    queues: u32,
    /// Spread the messages over this many message groups per queue (x-message-groups), and check each group's order
    /// and exclusivity.
    #[arg(long, value_name = "N", conflicts_with_all = ["no_ack", "moves"])]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    groups: Option<u32>,
    /// Number of partitions per queue (x-partitions). Order is checked only with --groups.
    #[arg(long, value_name = "N", conflicts_with = "moves", value_parser = clap::value_parser!(u32).range(1..=256))]
    partitions: Option<u32>,
    /// Message body size in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 1024)]
    size: usize,
    /// Maximum unconfirmed messages per publisher; 0 disables publisher confirms.
    #[arg(long, value_name = "N", default_value_t = 1000)]
    window: usize,
    /// Maximum unacknowledged messages per consumer; 0 means unlimited.
    #[arg(long, value_name = "N", default_value_t = 1000)]
    prefetch: u16,
    /// Consume without acknowledgements.
    #[arg(long)]
    no_ack: bool,
    /// Acknowledge each message separately, instead of all messages of one read together.
    #[arg(long, conflicts_with_all = ["no_ack", "moves"])]
    single_acks: bool,
    /// Total publish rate, in messages per second.
    #[arg(long, value_name = "N", value_parser = rate)]
    rate: Option<f64>,
    /// Duration of the measurement.
    #[arg(long, value_name = "TIME", default_value = "10s")]
    duration: Period,
    /// Warm-up time before the measurement.
    #[arg(long, value_name = "TIME", default_value = "2s")]
    warm_up: Period,
    /// Publish this many messages instead of running for a fixed time.
    #[arg(long, value_name = "N", conflicts_with_all = ["duration", "warm_up"])]
    messages: Option<u64>,
    /// Publish this many messages first, then consume them.
    #[arg(long, value_name = "N", conflicts_with_all = ["duration", "warm_up", "messages"])]
    fill: Option<u64>,
    /// Move --messages messages from one queue to another with a plain consumer and publisher, as a baseline for
    /// shovels. Each message is acknowledged after its copy is confirmed.
    #[arg(long = "move", value_name = "FROM=TO", requires = "messages", value_parser = queues)]
    moves: Option<(String, String)>,
    /// MQTT only: publish with QoS 0 to this many subscribers, which each receive every message. The publisher stays at
    /// most --window messages ahead of the slowest one.
    #[arg(long, value_name = "N", conflicts_with_all = QUEUE_OPTIONS, value_parser = clap::value_parser!(u32).range(1..))]
    fan_out: Option<u32>,
    /// MQTT only: connect this many idle subscribers to the first --uri, --window at a time, and hold them for --duration.
    /// If connections are lost meanwhile, measure the time to reconnect to the other URIs, up to --patience,
    /// and print a second report.
    #[arg(long, value_name = "N", conflicts_with_all = QUEUE_OPTIONS, value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(conflicts_with_all = ["fan_out", "size", "warm_up", "queue_prefix"])]
    idle: Option<u32>,
    /// The queue type (x-queue-type).
    #[arg(long, value_name = "TYPE")]
    queue_type: Option<String>,
    /// A queue argument, such as x-max-length=1000; repeatable.
    #[arg(long = "argument", value_name = "NAME=VALUE", value_parser = argument)]
    arguments: Vec<(String, Value)>,
    /// Use non-durable queues and transient messages.
    #[arg(long)]
    transient: bool,
    /// Prefix of the queue names; a dash and a number are appended. Existing queues with these names are purged and deleted.
    #[arg(long, value_name = "TEXT", default_value = QUEUE_PREFIX)]
    queue_prefix: String,
    /// Do not delete the queues afterwards.
    #[arg(long)]
    keep: bool,
    /// Timeout for outstanding confirms and deliveries.
    #[arg(long, value_name = "TIME", default_value = "30s")]
    patience: Period,
    #[command(flatten)]
    consent: Consent,
}

/// Measures and reports; fails if a message was lost, duplicated or out of order.
pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    if args.size < STAMP_SIZE {
        return Err(CliError::Usage(format!(
            "--size must be at least {STAMP_SIZE}: each message carries a sequence number"
        )));
    }
    let workload = workload(args);
    if args.protocol != Protocol::Amqp091
        && (args.moves.is_some() || args.groups.is_some() || args.single_acks || workload.topology.has_streams())
    {
        return Err(CliError::Usage("--move, --groups, --single-acks and streams need --protocol amqp091".to_owned()));
    }
    if args.protocol == Protocol::Stomp && args.declare_uri.is_none() && !args.predeclared {
        return Err(CliError::Usage("--protocol stomp needs --declare-uri or --predeclared".to_owned()));
    }
    let declares = args.declare_uri.is_some() || !workload.topology.arguments.is_empty() || args.transient || args.keep;
    if args.protocol == Protocol::Mqtt && (declares || args.fill.is_some()) {
        return Err(CliError::Usage(
            "--protocol mqtt declares no queues, so their options and --fill do not apply".to_owned(),
        ));
    }
    if args.fan_out.or(args.idle).is_some() && (args.protocol != Protocol::Mqtt || args.window == 0) {
        return Err(CliError::Usage("--fan-out and --idle need --protocol mqtt and a --window above 0".to_owned()));
    }
    match (&args.moves, args.fan_out, args.idle) {
        (Some((from, to)), ..) => return move_messages(args, from, to),
        (_, Some(subscribers), _) => return mqtt::fan_out(args, subscribers),
        (.., Some(clients)) => return mqtt::idle(args, clients),
        (None, None, None) => {}
    }
    // Queues with another prefix may belong to an application.
    let is_foreign = args.queue_prefix != QUEUE_PREFIX && !args.predeclared && args.protocol != Protocol::Mqtt;
    let kind = if args.keep { "any messages in queue" } else { "queue" };
    let item = |number| Item::new(format!("{kind} '{}-{number}'", args.queue_prefix));
    let removal = args.consent.review(|| Ok((0..args.queues).filter(|_| is_foreign).map(item).collect()))?;
    let report = runtime()?.block_on(workload.run(rand::random()))?;
    removal.report()?;
    let document = Document { workload: Summary::of(args), report: &report };
    output::show(document, |document| show(args, document.report))?;
    Ok(if report.is_correct() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn runtime() -> Result<Runtime, CliError> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(std::thread::available_parallelism().map_or(2, |cores| cores.get().min(8)))
        .enable_all()
        .build()
        .map_err(|error| CliError::Failed(format!("cannot start a runtime: {error}")))
}

fn move_messages(args: &Args, from: &str, to: &str) -> Result<ExitCode, CliError> {
    let [uri, ..] = args.uri.as_slice() else {
        return Err(CliError::Usage("no URI to connect to".to_owned()));
    };
    let plan = MoverPlan {
        uri: uri.clone(),
        from: ShortStr::truncated(from),
        to: ShortStr::truncated(to),
        prefetch: args.prefetch,
        messages: args.messages.unwrap_or(0),
        timeout: args.patience.get(),
    };
    let moved = runtime()?.block_on(Mover::run(&plan))?;
    output::show(moved, |moved| {
        output::say(&format!("moved {} at {:.0} per second", plural(moved.messages, "message"), moved.rate))
    })?;
    Ok(ExitCode::SUCCESS)
}

fn workload(args: &Args) -> Workload {
    let mut arguments = args.arguments.clone();
    if let Some(kind) = &args.queue_type {
        arguments.push(("x-queue-type".to_owned(), Value::text(kind)));
    }
    arguments.extend(args.groups.map(|_| ("x-message-groups".to_owned(), Value::Bool(true))));
    arguments.extend(args.partitions.map(|count| ("x-partitions".to_owned(), Value::I64(count.into()))));
    Workload {
        uris: args.uri.clone(),
        protocol: args.protocol,
        declare_at: args
            .declare_uri
            .as_ref()
            .or(args.uri.first())
            .filter(|_| !args.predeclared && args.protocol != Protocol::Mqtt)
            .cloned(),
        topology: Topology {
            prefix: args.queue_prefix.clone(),
            queues: args.queues as usize,
            durable: !args.transient,
            arguments,
        },
        publishers: args.publishers,
        consumers: args.consumers,
        groups: args.groups,
        size: args.size,
        window: args.window,
        prefetch: args.prefetch,
        no_ack: args.no_ack,
        single_acks: args.single_acks,
        persistent: !args.transient,
        rate: args.rate,
        extent: match (args.messages, args.fill) {
            (_, Some(messages)) => Extent::Fill(messages),
            (Some(messages), None) => Extent::Messages(messages),
            (None, None) => Extent::Time { warm_up: args.warm_up.get(), measured: args.duration.get() },
        },
        keep: args.keep,
        timeout: args.patience.get().max(Duration::from_secs(1)),
    }
}

/// The document for `--json`.
#[derive(Serialize)]
struct Document<'a> {
    workload: Summary<'a>,
    #[serde(flatten)]
    report: &'a Report,
}

/// What was measured, in the words of the command line.
#[derive(Serialize)]
struct Summary<'a> {
    protocol: Protocol,
    publishers: usize,
    consumers: usize,
    queues: u32,
    groups: Option<u32>,
    partitions: Option<u32>,
    size: usize,
    window: usize,
    prefetch: u16,
    rate: Option<f64>,
    fill: Option<u64>,
    queue_type: Option<&'a str>,
    persistent: bool,
}

impl<'a> Summary<'a> {
    fn of(args: &'a Args) -> Self {
        Self {
            protocol: args.protocol,
            publishers: args.publishers,
            consumers: args.consumers,
            queues: args.queues,
            groups: args.groups,
            partitions: args.partitions,
            size: args.size,
            window: args.window,
            prefetch: args.prefetch,
            rate: args.rate,
            fill: args.fill,
            queue_type: args.queue_type.as_deref(),
            persistent: !args.transient,
        }
    }
}

fn show(args: &Args, report: &Report) -> Result<(), CliError> {
    let latency = |latency: &Quantiles| {
        [latency.p50, latency.p90, latency.p99, latency.p999, latency.max].map(|millis| format!("{millis:.2}"))
    };
    let row = |name: &str, count: u64, rate: f64, quantiles: &Quantiles| {
        let [p50, p90, p99, p999, max] = latency(quantiles);
        [name.to_owned(), count.to_string(), format!("{rate:.0}"), p50, p90, p99, p999, max]
    };
    let mut rows = Vec::new();
    if args.window > 0 {
        rows.push(row("confirmed", report.confirmed, report.confirm_rate, &report.confirm_latency));
    } else {
        rows.push(row("published", report.confirmed, report.confirm_rate, &report.confirm_latency));
    }
    if args.consumers > 0 {
        rows.push(row("delivered", report.delivered, report.deliver_rate, &report.end_to_end_latency));
    }
    output::table(["", "messages", "rate/s", "p50 ms", "p90 ms", "p99 ms", "p99.9 ms", "max ms"], rows)?;
    if let Some(groups) = args.groups {
        output::say(&format!("{}, overlapping {}", plural(u64::from(groups), "group"), report.overlapping))?;
    }
    output::say(&format!(
        "attempted {}, rejected {}, lost {}, duplicated {}, out of order {}, redelivered {}, foreign {}",
        report.attempted,
        report.refused,
        report.lost,
        report.duplicated,
        report.out_of_order,
        report.redelivered,
        report.foreign
    ))
}

fn protocol() -> impl TypedValueParser<Value = Protocol> {
    PossibleValuesParser::new(["amqp091", "amqp10", "stomp", "mqtt"]).map(|name| match name.as_str() {
        "amqp10" => Protocol::Amqp10,
        "stomp" => Protocol::Stomp,
        "mqtt" => Protocol::Mqtt,
        _ => Protocol::Amqp091,
    })
}

/// Parses a URI. Those of STOMP and MQTT have the form of AMQP's, with other schemes and default ports.
fn uri(argument: &str) -> Result<Uri, ValueError> {
    let text = client::text_or_file(argument)?;
    let schemes = [("stomp", 61613, 61614), ("mqtt", 1883, 8883)];
    let other =
        schemes.into_iter().find_map(|(scheme, port, tls_port)| Some((text.strip_prefix(scheme)?, port, tls_port)));
    let Some((rest, port, tls_port)) = other else { return Ok(text.parse()?) };
    let mut uri: Uri = format!("amqp{rest}").parse()?;
    if let Some((host, _)) = uri.authority.rsplit_once(':').filter(|_| !rest.contains(&uri.authority)) {
        uri.authority = format!("{host}:{}", if uri.tls.is_some() { tls_port } else { port });
    }
    Ok(uri)
}

/// Parses `from=to`.
fn queues(text: &str) -> Result<(String, String), ValueError> {
    match text.split_once('=') {
        Some((from, to)) if !from.is_empty() && !to.is_empty() => Ok((from.to_owned(), to.to_owned())),
        _ => Err(ValueError::Expected("FROM=TO")),
    }
}

fn rate(text: &str) -> Result<f64, ValueError> {
    match text.replace('_', "").parse::<f64>() {
        Ok(rate) if rate.is_finite() && rate > 0.0 => Ok(rate),
        _ => Err(ValueError::Expected("a number above 0")),
    }
}

/// Parses `name=value`. Numbers and booleans are sent as such.
fn argument(text: &str) -> Result<(String, Value), ValueError> {
    let (name, value) = text.split_once('=').ok_or(ValueError::Expected("NAME=VALUE"))?;
    if name.is_empty() || name.len() > 255 {
        return Err(ValueError::Expected("a name of 1 to 255 bytes"));
    }
    let value = match value.parse::<i64>() {
        Ok(number) => Value::I64(number),
        Err(_) => match value.parse::<bool>() {
            Ok(truth) => Value::Bool(truth),
            Err(_) => Value::text(value),
        },
    };
    Ok((name.to_owned(), value))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn stomp_and_mqtt_uris_have_their_own_default_ports() {
        let authorities =
            ["stomp://u:p@h", "stomps://h/v", "stomp://h:5672", "amqp://h"].map(|it| uri(it).unwrap().authority);
        assert_eq!(authorities, ["h:61613", "h:61614", "h:5672", "h:5672"]);
        assert_eq!(["mqtt://h", "mqtts://h"].map(|it| uri(it).unwrap().authority), ["h:1883", "h:8883"]);
    }

    #[test]
    fn argument_types_are_inferred() {
        assert_eq!(argument("x-max-length=10").unwrap(), ("x-max-length".to_owned(), Value::I64(10)));
        assert_eq!(argument("x-single-active-consumer=true").unwrap().1, Value::Bool(true));
        assert_eq!(argument("x-overflow=reject-publish").unwrap().1.as_str(), Some("reject-publish"));
        assert!(argument("novalue").is_err() && argument("=1").is_err());
        assert!(rate("0").is_err() && rate("x").is_err() && rate("2_000").unwrap() > 1999.0);
    }
}
