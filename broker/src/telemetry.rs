//! Structured logs with `tracing`, with a level per module. They are written to the console or a file as
//! text or JSON, and are also published as messages, in RabbitMQ's format.

use std::fmt::Write;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use chrono::DateTime;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber, span};
use tracing_subscriber::filter::{FilterExt, Targets};
use tracing_subscriber::fmt::FormattedFields;
use tracing_subscriber::fmt::format::{DefaultFields, JsonFields};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry, reload};
use warren_config::{Console, Level, LogConfig, LogFormat};
use warren_node::{LogControl, LogLines, LogTap};

use crate::log_file::LogFile;
use crate::log_guard::{Guarded, Usage, report_dropped};
use crate::log_queue::{self, LogQueue};
use crate::log_rotation::Rotation;
use crate::text;

/// Starts logging for the whole process, which is possible only once. Returns the lines that the
/// node publishes as messages.
///
/// # Errors
/// The log file cannot be opened, or the process logs already.
pub fn init(config: &LogConfig) -> io::Result<LogLines> {
    log_queue::guard_stderr()?;
    warren_broker::process::restart::set_log_flush(flush);
    let (outputs, lines) = open_outputs(config)?;
    tracing_subscriber::registry().with(outputs).try_init().map_err(io::Error::other)?;
    Ok(lines)
}

/// Waits briefly until buffered lines are written. The process must call this before it exits.
pub fn flush() {
    log_queue::flush();
}

fn open_outputs(config: &LogConfig) -> io::Result<(Outputs, LogLines)> {
    let console = match config.console {
        Console::Stderr => Some(log_queue::stderr().map_or_else(|| BoxMakeWriter::new(io::stderr), BoxMakeWriter::new)),
        Console::Stdout => {
            Some(LogQueue::for_stream(io::stdout())?.map_or_else(|| BoxMakeWriter::new(io::stdout), BoxMakeWriter::new))
        }
        Console::Off => None,
    };
    let mut control = Control::default();
    let mut outputs =
        Vec::from_iter(console.map(|console| output(console, config.format, control.add(filter(config)))));
    if let Some(path) = &config.file {
        let file = LogFile::open(path, Rotation::of(config))?;
        let filter = control.add(filter(config).with_default(level_filter(config.file_level.unwrap_or(config.level))));
        // The path may be /dev/stdout or a named pipe.
        let writer = if path.is_file() {
            BoxMakeWriter::new(Mutex::new(file))
        } else {
            BoxMakeWriter::new(LogQueue::start(file)?)
        };
        outputs.push(output(writer, config.file_format.unwrap_or(config.format), filter));
    }
    let (mut layers, usage): (Vec<_>, _) = outputs.into_iter().unzip();
    report_dropped(usage)?;
    let published = control.add(filter(config));
    let (tap, lines) = LogTap::new(Arc::new(control.clone()));
    // Publishing lines causes logs below this level. If those were published as well, it would
    // never end.
    layers.push(Messages(tap).with_filter(published.and(LevelFilter::INFO)).boxed());
    Ok((Outputs { layers, control }, lines))
}

/// All outputs as one layer, which does not notify them when a span is entered or exited. A connection enters its span at every
/// wake-up, and each output would look the span up and lock its filter only to ignore the call. The registry still tracks the
/// current span, so lines keep their context.
struct Outputs {
    layers: Vec<Box<dyn Layer<Registry> + Send + Sync>>,
    control: Control,
}

impl Layer<Registry> for Outputs {
    fn on_layer(&mut self, registry: &mut Registry) {
        self.layers.on_layer(registry);
    }

    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        // The subscriber cannot see the filters through this layer, and would evaluate a disabled callsite at every call.
        if self.control.enables(metadata) { self.layers.register_callsite(metadata) } else { Interest::never() }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        self.layers.max_level_hint()
    }

    fn enabled(&self, metadata: &Metadata<'_>, context: Context<'_, Registry>) -> bool {
        self.layers.enabled(metadata, context)
    }

    fn on_new_span(&self, attributes: &span::Attributes<'_>, id: &span::Id, context: Context<'_, Registry>) {
        self.layers.on_new_span(attributes, id, context);
    }

    fn on_record(&self, id: &span::Id, values: &span::Record<'_>, context: Context<'_, Registry>) {
        self.layers.on_record(id, values, context);
    }

    fn event_enabled(&self, event: &Event<'_>, context: Context<'_, Registry>) -> bool {
        self.layers.event_enabled(event, context)
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, Registry>) {
        self.layers.on_event(event, context);
    }

    fn on_close(&self, id: span::Id, context: Context<'_, Registry>) {
        self.layers.on_close(id, context);
    }
}

/// The filters of all outputs.
#[derive(Clone, Debug, Default)]
struct Control(Vec<reload::Handle<Targets, Registry>>);

impl Control {
    fn add(&mut self, filter: Targets) -> reload::Layer<Targets, Registry> {
        let (filter, handle) = reload::Layer::new(filter);
        self.0.push(handle);
        filter
    }

    /// Whether any filter accepts the callsite.
    fn enables(&self, metadata: &Metadata<'_>) -> bool {
        let accepts = |filter: &Targets| filter.would_enable(metadata.target(), metadata.level());
        self.0.iter().any(|handle| handle.with_current(accepts).unwrap_or(true))
    }
}

impl LogControl for Control {
    fn set_level(&self, level: Level) -> io::Result<()> {
        let set = |filter: &mut Targets| *filter = filter.clone().with_default(level_filter(level));
        self.0.iter().try_for_each(|handle| handle.modify(set)).map_err(io::Error::other)
    }

    fn reopen(&self) {
        LogFile::check_before_next_line();
    }
}

fn output(
    output: BoxMakeWriter,
    format: LogFormat,
    filter: reload::Layer<Targets, Registry>,
) -> (Box<dyn Layer<Registry> + Send + Sync>, Usage) {
    let usage = Usage::default();
    let writer = Guarded { output, format, usage: usage.clone() };
    let layer = tracing_subscriber::fmt::layer().with_writer(writer).with_ansi(false);
    match format {
        LogFormat::Text => (layer.with_filter(filter).boxed(), usage),
        LogFormat::Json => (layer.json().flatten_event(true).with_filter(filter).boxed(), usage),
    }
}

/// Formats lines for the exchange `amq.rabbitmq.log`.
struct Messages(LogTap);

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Messages {
    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let level = match *event.metadata().level() {
            tracing::Level::ERROR => "error",
            tracing::Level::WARN => "warning",
            _ => "info",
        };
        self.0.put(level, || {
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            let now = DateTime::from_timestamp_micros(i64::try_from(now.as_micros()).unwrap_or_default());
            let time = now.unwrap_or_default().format("%Y-%m-%d %H:%M:%S%.6f+00:00");
            let mut line = Line { text: String::new(), fields: String::new() };
            event.record(&mut line);
            for span in context.event_scope(event).into_iter().flatten() {
                // The other layer has formatted these fields already, as text or JSON.
                let extensions = span.extensions();
                let text = extensions.get::<FormattedFields<DefaultFields>>().map(|fields| fields.as_str());
                let json = extensions.get::<FormattedFields<JsonFields>>().map(|fields| fields.as_str());
                let _ = write!(line.fields, " {}: {}", span.name(), text.or(json).unwrap_or_default());
            }
            format!("{time} [{level}] {}: {}\n", event.metadata().target(), text::line(&(line.text + &line.fields)))
        });
    }
}

/// The message of an event, and its fields.
struct Line {
    text: String,
    fields: String,
}

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        // Writing to a string cannot fail.
        let _ = match field.name() {
            "message" => write!(self.text, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}

/// Module names of earlier releases, which configurations may still use, and their successors. A module
/// that was split has several entries.
const MOVED: &[(&str, &str)] = &[
    ("warren::channel", "warren_amqp_server::channel"),
    ("warren::connection", "warren_amqp_server::connection"),
    ("warren::connection", "warren_client_layer::connection"),
    ("warren::connection", "warren_client_layer::handshake"),
    ("warren::direct", "warren_broker::delivery::direct"),
    ("warren::listener", "warren_client_layer::listener"),
    ("warren::management", "warren_http_server"),
    ("warren::node", "warren_node"),
    ("warren::peer", "warren_broker::peer"),
    ("warren::policy", "warren_policy_file"),
    ("warren::remote", "warren_links"),
    ("warren::shard", "warren_broker::shard"),
    ("warren::tls", "warren_tls"),
    ("warren::transfer", "warren_broker::transfer"),
    ("warren_amqp_server", "warren_client_layer"),
    ("warren_amqp_server::connection", "warren_client_layer::handshake"),
    ("warren_broker::direct", "warren_broker::delivery::direct"),
    ("warren_broker::events", "warren_broker::monitoring::events"),
    ("warren_broker::incidents", "warren_broker::monitoring::incidents"),
    ("warren_broker::integrity", "warren_broker::storage::integrity"),
    ("warren_broker::refused", "warren_broker::auth::refused"),
    ("warren_broker::spill", "warren_broker::storage::spill"),
    ("warren_clients", "warren_client_layer"),
    ("warren_http::", "warren_http_server::"),
    ("warren_management", "warren_backup"),
    ("warren_management", "warren_http_server"),
    ("warren_management", "warren_http_server::handlers"),
    ("warren_management", "warren_policy_file"),
    ("warren_management", "warren_standby"),
    ("warren_management::backup", "warren_backup"),
    ("warren_management::backup::saving", "warren_backup::save"),
    ("warren_management::policy", "warren_policy_file"),
    ("warren_management::standby", "warren_standby"),
    ("warren_trust::strangers", "warren_trust::failures"),
];

fn filter(config: &LogConfig) -> Targets {
    let modules = config.modules.iter().flat_map(|(module, level)| {
        let successors = MOVED.iter().filter_map(|(old, new)| Some(format!("{new}{}", module.strip_prefix(old)?)));
        successors.chain([module.clone()]).map(|target| (target, level_filter(*level)))
    });
    Targets::new().with_default(level_filter(config.level)).with_targets(modules)
}

const fn level_filter(level: Level) -> LevelFilter {
    match level {
        Level::Off => LevelFilter::OFF,
        Level::Error => LevelFilter::ERROR,
        Level::Warn => LevelFilter::WARN,
        Level::Info => LevelFilter::INFO,
        Level::Debug => LevelFilter::DEBUG,
        Level::Trace => LevelFilter::TRACE,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tracing::Level as Is;

    use super::*;

    #[test]
    fn lines_have_their_span_and_follow_the_level() {
        for (format, context) in [(LogFormat::Text, "connection{number=7}"), (LogFormat::Json, r#""number":7"#)] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("log");
            let config = LogConfig { console: Console::Off, file: Some(path.clone()), format, ..LogConfig::default() };
            let (outputs, _lines) = open_outputs(&config).unwrap();
            let control = outputs.control.clone();
            let _logging = tracing::subscriber::set_default(tracing_subscriber::registry().with(outputs));
            let span = tracing::info_span!("connection", number = 7);
            for level in [Level::Info, Level::Debug, Level::Info] {
                control.set_level(level).unwrap();
                span.in_scope(|| tracing::debug!("inside"));
            }
            tracing::info!("outside");
            let log = std::fs::read_to_string(path).unwrap();
            assert_eq!(log.lines().map(|line| line.contains(context)).collect::<Vec<_>>(), [true, false], "{log}");
        }
    }

    #[test]
    fn modules_have_their_own_levels() {
        let mut config = LogConfig::default();
        config.modules.insert("warren::peer".to_owned(), Level::Debug);
        let filter = filter(&config);
        assert!(filter.would_enable("warren_node", &Is::INFO));
        assert!(!filter.would_enable("warren_node", &Is::DEBUG));
        assert!(filter.would_enable("warren_broker::peer::outgoing", &Is::DEBUG));
        assert!(!filter.would_enable("openraft::core", &Is::INFO));
    }

    #[test]
    fn a_renamed_crate_is_selected_by_its_former_name() {
        let mut config = LogConfig::default();
        config.modules.insert("warren_clients::listener".to_owned(), Level::Debug);
        config.modules.insert("warren_http::handlers".to_owned(), Level::Debug);
        let filter = filter(&config);
        assert!(filter.would_enable("warren_client_layer::listener", &Is::DEBUG));
        assert!(filter.would_enable("warren_http_server::handlers::queues", &Is::DEBUG));
        assert!(!filter.would_enable("warren_http_server::listener", &Is::DEBUG));
    }

    #[test]
    fn a_module_that_was_split_selects_all_its_successors() {
        let mut config = LogConfig::default();
        config.modules.insert("warren_management".to_owned(), Level::Debug);
        let filter = filter(&config);
        for target in ["warren_http_server::listener", "warren_standby::site", "warren_policy_file::watch"] {
            assert!(filter.would_enable(target, &Is::DEBUG), "{target}");
        }
    }
}
