//! `warren server`: runs a node until it is stopped.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use rustix::process::{WaitOptions, wait};
use tokio::signal::unix::{SignalKind, signal};
use warren_broker::process::restart;
use warren_config::rabbitmq::{self, Environment, Loaded};
use warren_config::{Config, data_directory, load};
use warren_local_cluster::process::write_pid_file;
use warren_node::LogLines;
use warren_node::lifecycle::{self, Next, Stopped};

use super::error::ValueError;
use super::{CliError, output, rabbitmq_server, version};
use crate::telemetry;

/// Pause before a node restarts itself, so that a lasting shortage does not make it restart in a
/// busy loop.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// The variable that makes the re-executed program a stopped process. It holds a [`Stopped`] as JSON.
const STOPPED: &str = "WARREN_STOPPED";

/// Which node to run.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    pub(super) settings: Settings,
}

/// Where a node's configuration comes from.
#[derive(Debug, clap::Args)]
pub(super) struct Settings {
    /// The configuration file. Without it, the defaults apply.
    #[arg(long, env = "WARREN_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Override an option, such as amqp.listen=0.0.0.0:5672; repeatable.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_setting)]
    set: Vec<(String, String)>,
    /// Read RabbitMQ's configuration (/etc/rabbitmq and the RABBITMQ_* variables) first, and use its defaults.
    #[arg(long)]
    rabbitmq: bool,
}

impl Settings {
    pub(super) fn load(&self) -> Result<Config, CliError> {
        self.load_with(variables().collect())
    }

    /// The configuration of a process with these variables.
    pub(super) fn load_with(&self, variables: BTreeMap<String, String>) -> Result<Config, CliError> {
        let file = self.config.clone().or_else(|| variables.get("WARREN_CONFIG").map(PathBuf::from));
        if self.rabbitmq {
            let loaded = rabbitmq::load(&Environment::read(variables)?, file.as_deref(), &self.set)?;
            return Ok(rabbitmq_server::report(loaded));
        }
        Ok(load(file.as_deref(), variables, &self.set)?)
    }

    pub(super) fn load_rabbitmq(&self, environment: &Environment) -> Result<Loaded, CliError> {
        Ok(rabbitmq::load(environment, self.config.as_deref(), &self.set)?)
    }
}

/// The process's environment, without the variables that are not Unicode.
pub(super) fn variables() -> impl Iterator<Item = (String, String)> {
    unicode(std::env::vars_os())
}

/// The variables that are Unicode.
pub(super) fn unicode(
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> impl Iterator<Item = (String, String)> {
    variables.into_iter().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

/// Parses `section.option=value`.
pub(super) fn parse_setting(text: &str) -> Result<(String, String), ValueError> {
    match text.split_once('=') {
        Some((key, value)) if key.contains('.') => Ok((key.trim().to_owned(), value.trim().to_owned())),
        _ => Err(ValueError::Expected("section.option=value")),
    }
}

/// Runs until SIGTERM or SIGINT and a clean stop, or until a fatal error.
pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    if args.settings.rabbitmq {
        return rabbitmq_server::run(&args.settings, &[]);
    }
    if let Some(stopped) = stopped() {
        return hold(&stopped, &|| args.settings.load());
    }
    let config = args.settings.load()?;
    data_directory::check_contents(&config.node.data)?;
    data_directory::check_access(&config.node.data)?;
    let log = start_logging(&config)?;
    serve(config, log, Box::new(|| {}))
}

/// The settings of this process, if `rabbitmqctl stop_app` has stopped its broker.
pub(super) fn stopped() -> Option<Stopped> {
    serde_json::from_str(&std::env::var(STOPPED).ok()?).ok()
}

/// Runs a stopped process until it exits or starts the broker again. `load` reads the current configuration.
pub(super) fn hold(stopped: &Stopped, load: &dyn Fn() -> Result<Config, CliError>) -> Result<ExitCode, CliError> {
    let _pid_file = stopped.pid_file.clone().filter(|file| file.exists()).map(|path| PidFile { path, previous: None });
    runtime(1)?.block_on(async {
        let stop = stop_signal().map_err(CliError::signals)?;
        tokio::spawn(reap_orphans());
        // `start_app` reports an invalid configuration. Until then, the process works without a log.
        let _log = load().and_then(|config| start_logging(&config));
        let next = lifecycle::hold(stopped, &|| load().map_err(|error| error.to_string()), Box::pin(stop)).await;
        proceed(next.map_err(|error| CliError::Node(error.to_string()))?, None)
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Re-executes the program unless it is to exit. The process ID stays, so containers and systemd units keep running.
fn proceed(next: Next, stopped: Option<&Stopped>) -> Result<(), CliError> {
    let error = match next {
        Next::Exit => return Ok(()),
        Next::Start => restart::in_place_with(|program| {
            program.env_remove(STOPPED);
        }),
        Next::Stop => match serde_json::to_string(&stopped) {
            Ok(settings) => restart::in_place_with(|program| {
                program.env(STOPPED, settings);
            }),
            Err(error) => error.into(),
        },
    };
    if restart::is_stop_requested() { Ok(()) } else { Err(CliError::Node(format!("cannot restart: {error}"))) }
}

/// A runtime with this many worker threads; 0 = one per core.
fn runtime(threads: usize) -> Result<tokio::runtime::Runtime, CliError> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    if threads > 0 {
        runtime.worker_threads(threads);
    }
    runtime.enable_all().build().map_err(|error| CliError::Node(format!("cannot start the runtime: {error}")))
}

pub(super) fn start_logging(config: &Config) -> Result<LogLines, CliError> {
    telemetry::init(&config.log).map_err(|error| CliError::Node(format!("cannot start logging: {error}")))
}

/// Runs a node, and calls `on_serving` when clients can log in.
pub(super) fn serve(config: Config, log: LogLines, on_serving: Box<dyn FnOnce()>) -> Result<ExitCode, CliError> {
    tracing::info!(version = version::text(), "starting Warren");
    for setting in &config.origins.overridden {
        tracing::warn!("{setting}");
    }
    let runtime = runtime(config.node.threads)?;
    let stopped = Stopped::of(&config);
    // Drills are the node's only children, and it needs their exit statuses.
    if config.http.drills.is_none() {
        runtime.spawn(reap_orphans());
    }
    let stop = runtime.block_on(async { stop_signal() }).map_err(CliError::signals)?;
    // The pid file and the control socket may be on the disk of the data directory.
    warren_store::make_room(&config.node.data);
    let pid_file = match config.node.pid_file.clone().map(PidFile::write).transpose() {
        Err(error) if warren_store::is_shortage(&error) => {
            tracing::warn!("starting without a pid file: {error}");
            None
        }
        written => written?,
    };
    let ended = runtime.block_on(async {
        match warren_node::run(config, log, on_serving, Box::pin(stop)).await {
            Err(error) if error.is_restartable() => {
                tracing::warn!("restarting the node: {error}");
                tokio::time::sleep(RESTART_DELAY).await;
                if restart::is_stop_requested() {
                    return Ok(());
                }
                Err(CliError::Node(format!("{error}; cannot restart: {}", restart::in_place())))
            }
            ended => proceed(ended.map_err(|error| CliError::Node(error.to_string()))?, stopped.as_ref()),
        }
    });
    // The pid file is removed last: whoever waits for that may start the node again, since nothing
    // holds its data.
    drop(runtime);
    if let Some(mut pid_file) = pid_file
        && ended.is_ok()
    {
        pid_file.previous = None;
    }
    ended.map(|()| ExitCode::SUCCESS)
}

/// Completes when the process is asked to stop.
fn stop_signal() -> std::io::Result<impl Future<Output = ()> + Send + 'static> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    restart::defer_signals();
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => tracing::info!("received SIGTERM, shutting down"),
            _ = interrupt.recv() => tracing::info!("received SIGINT, shutting down"),
        }
    })
}

/// Collects the exit statuses of the processes that a container's first process inherits. They would stay as zombies.
async fn reap_orphans() {
    if std::process::id() != 1 {
        return;
    }
    let Ok(mut exits) = signal(SignalKind::child()) else { return };
    loop {
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
        if exits.recv().await.is_none() {
            return;
        }
    }
}

/// The pid file, which exists as long as the node runs.
struct PidFile {
    path: PathBuf,
    /// The process that the file named before. If it still runs, a failed start returns the file to it.
    previous: Option<u32>,
}

impl PidFile {
    fn write(path: PathBuf) -> Result<Self, CliError> {
        if let Some(directory) = path.parent().filter(|directory| *directory != Path::new("")) {
            std::fs::create_dir_all(directory).map_err(CliError::file("create the directory", directory))?;
        }
        let previous = std::fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
        write_pid_file(&path, std::process::id()).map_err(CliError::file("write", &path))?;
        Ok(Self { path, previous })
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        let is_running = |pid: &u32| *pid != std::process::id() && Path::new(&format!("/proc/{pid}")).exists();
        let released = match self.previous.filter(is_running) {
            Some(pid) => write_pid_file(&self.path, pid),
            None => std::fs::remove_file(&self.path),
        };
        if let Err(error) = released {
            output::complain(&format!("warren: cannot remove {}: {error}", self.path.display()));
        }
    }
}
