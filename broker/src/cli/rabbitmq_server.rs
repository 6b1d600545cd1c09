//! `rabbitmq-server` and `warren server --rabbitmq`: runs a node with RabbitMQ's configuration and conventions.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use clap::Parser;
use tracing::{error, info, warn};
use warren_config::rabbitmq::plugins::Plugins;
use warren_config::rabbitmq::{Environment, Loaded, Note, storage};
use warren_config::{Config, Console};
use warren_http_client::Client;
use warren_http_client::model::{NodeStatus, control_paths};

use super::server::{self, Settings, variables};
use super::{CliError, output, secret, version};

const NAME: &str = "rabbitmq-server";
/// RabbitMQ's flags have a single hyphen.
const DETACHED: &str = "-detached";
/// How long a detached start waits for the node's control socket.
const DETACH_TIMEOUT: Duration = Duration::from_secs(60);

/// Run a Warren node with RabbitMQ's configuration.
#[derive(Debug, Parser)]
#[command(name = NAME, version = version::text(), after_help = "Use -detached to run the node in the background.")]
struct Args {
    #[command(flatten)]
    settings: Settings,
    /// Check the configuration and the contents of the volume, change nothing, and exit.
    #[arg(long)]
    check: bool,
}

/// Whether the program was started under RabbitMQ's name.
pub(super) fn is_called() -> bool {
    std::env::args_os().next().is_some_and(|program| Path::new(&program).file_name() == Some(OsStr::new(NAME)))
}

pub(super) fn main() -> Result<ExitCode, CliError> {
    let mut own = vec![OsString::from(NAME)];
    let mut further = Vec::new();
    let mut words = std::env::args_os().skip(1);
    while let Some(word) = words.next() {
        let text = word.to_string_lossy().into_owned();
        match text.split('=').next().unwrap_or_default() {
            "--config" | "--set" if !text.contains('=') => own.extend([word].into_iter().chain(words.next())),
            "--config" | "--set" | "--rabbitmq" | "--check" | "--help" | "-h" | "--version" | "-V" => own.push(word),
            _ => further.push(text),
        }
    }
    let args = Args::parse_from(own);
    if args.check {
        let loaded = read(&args.settings, &further)?;
        storage::check(&loaded.environment, &loaded.config)?;
        return Ok(ExitCode::SUCCESS);
    }
    run(&args.settings, &further)
}

/// `further` are the arguments that RabbitMQ would pass to Erlang.
pub(super) fn run(settings: &Settings, further: &[String]) -> Result<ExitCode, CliError> {
    if let Some(stopped) = server::stopped() {
        return server::hold(&stopped, &|| load(settings, further).map(|loaded| loaded.config));
    }
    let Loaded { mut config, mut notes, plugins, .. } = load(settings, further)?;
    if further.iter().any(|argument| argument == DETACHED) {
        return detach(&config).map(|()| ExitCode::SUCCESS);
    }
    let log = server::start_logging(&config).or_else(|error| {
        // Containers often have a read-only /var/log.
        notes.push(Note::Warning(format!("{error}; logging to standard output instead")));
        config.log.file = None;
        config.log.console = Console::Stdout;
        server::start_logging(&config)
    })?;
    for note in notes {
        match note {
            Note::Info(text) => info!("{text}"),
            Note::Warning(text) => warn!("{text}"),
        }
    }
    if let (Some(file), Console::Off) = (&config.log.file, config.log.console) {
        output::complain(&format!("Starting Warren as {}. Logs: {}", config.node.name, file.display()));
    }
    let [plain, secured] = config.amqp_addresses();
    let has_file = config.log.file.is_some();
    // Testcontainers and start-up scripts wait for these exact texts.
    let on_serving = move || {
        plain.iter().for_each(|address| info!("started TCP listener on {address}"));
        secured.iter().for_each(|address| info!("started TLS (SSL) listener on {address}"));
        info!("Server startup complete; {} plugins started.", plugins.len());
        if let Err(error) = notify_systemd() {
            warn!(%error, "cannot notify systemd");
        }
    };
    // A detached node has no other place for its last error.
    server::serve(config, log, Box::new(on_serving)).inspect_err(|failure| {
        if has_file {
            error!("{failure}");
        }
    })
}

fn read(settings: &Settings, further: &[String]) -> Result<Loaded, CliError> {
    let mut loaded = settings.load_rabbitmq(&Environment::read(variables())?.with_arguments(further))?;
    // Only names are logged, because a value may be a secret.
    let unknown = further.iter().filter(|word| word.starts_with("--")).filter_map(|word| word.split('=').next());
    loaded.notes.extend(unknown.map(|name| Note::Warning(format!("ignoring the unknown argument {name}"))));
    Ok(loaded)
}

/// Reads the configuration, and creates the data directory.
fn load(settings: &Settings, further: &[String]) -> Result<Loaded, CliError> {
    let mut loaded = read(settings, further)?;
    storage::prepare(&loaded.environment, &loaded.config)?;
    loaded.config.control.plugins = Some(Plugins::resolve(&loaded.environment, |it| settings.load_rabbitmq(it))?);
    // Without a secret, any local user could administer a single node through its ports for peers.
    let cluster = &mut loaded.config.cluster;
    if cluster.seeds.is_empty() && cluster.secret_file.is_none() && cluster.secret.is_none() {
        cluster.secret = Some(secret::draw()?.as_str().into());
    }
    Ok(loaded)
}

/// Prints the notes to standard error, for commands that have no log.
pub(super) fn report(loaded: Loaded) -> Config {
    for note in loaded.notes {
        output::complain(&match note {
            Note::Info(text) => format!("note: {text}"),
            Note::Warning(text) => format!("warning: {text}"),
        });
    }
    loaded.config
}

/// Starts the node in the background. Returns once it has replaced the pid file and answers on its control socket,
/// because scripts run `rabbitmqctl` next.
fn detach(config: &Config) -> Result<(), CliError> {
    let failed = |error| CliError::Node(format!("cannot detach: {error}"));
    let Some(socket) = &config.control.socket else { return spawn().map(drop).map_err(failed) };
    let client = Client::over_socket(socket, Duration::from_secs(5));
    let answers = || client.get::<NodeStatus>(control_paths::STATUS, &[]).is_ok();
    if answers() {
        output::complain(&format!("warning: {} is already running", config.node.name));
        return Ok(());
    }
    let mut node = spawn().map_err(failed)?;
    let started = Instant::now();
    while !answers() && started.elapsed() < DETACH_TIMEOUT {
        if let Some(status) = node.try_wait().map_err(failed)? {
            return Err(CliError::Node(format!(
                "the node has ended with {status}; run it without {DETACHED} to see why"
            )));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Starts the same command, out of reach of the terminal's signals.
fn spawn() -> io::Result<Child> {
    let arguments = std::env::args_os().skip(1).filter(|argument| argument != DETACHED);
    let mut command = Command::new(std::env::current_exe()?);
    command.arg0(NAME).args(arguments).process_group(0);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
}

/// Reports readiness to a unit with `Type=notify`.
fn notify_systemd() -> io::Result<()> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(&socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address).map(drop)
}
