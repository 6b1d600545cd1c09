//! The command line, with one file per command. In each, `Args` describes the options, and `run`
//! carries out the command and returns the exit status.

mod backlog;
mod backup;
mod bench;
mod chaos;
pub mod client;
mod cluster;
mod config;
mod decommission;
mod definitions;
mod disconnect;
mod doctor;
mod drill;
mod error;
mod federation;
mod groups;
mod health;
mod incidents;
mod init;
mod limit;
mod list;
mod manual;
mod migrate;
mod migrate_kafka;
mod mqtt;
mod node;
mod output;
mod parameters;
mod permissions;
mod policy;
mod queues;
mod rabbitmq_server;
mod rebalance;
mod recover;
mod removal;
mod restore;
mod salvage;
mod scheduled;
mod secret;
mod server;
mod shovel;
mod site;
mod standby;
mod status;
mod super_streams;
mod trace;
mod user;
mod verify;
mod version;
mod vhost;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

pub use error::CliError;
pub(crate) use output::bytes;

use warren_broker::process::{descriptors, restart};

/// Warren: a RabbitMQ-compatible message broker cluster.
#[derive(Debug, Parser)]
#[command(name = "warren", version = version::text(), propagate_version = true)]
#[command(about, max_term_width = 100, after_help = EXIT_STATUS)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Print one JSON document, and errors as JSON.
    #[arg(long, global = true)]
    json: bool,
}

const EXIT_STATUS: &str = "\
Exit status:
  0  success (`warren status` checks the cluster's health only with --strict)
  1  the request was rejected, the command failed, or a check found a problem
  2  invalid command line; no request was sent
  3  unavailable: the node did not respond, or too few nodes are up";

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one node of a cluster.
    Server(server::Args),
    /// Run a local cluster for development and testing.
    Cluster(cluster::Args),
    /// Show the cluster's nodes, the catalog leader, alarms, and how evenly queues are spread.
    Status(status::Args),
    /// List and acknowledge integrity incidents: suspected loss, violated invariants and skipped data.
    Incidents(incidents::Args),
    /// Show queues with their leader, mirrors, state, messages and rates, or manage them.
    Queues(queues::Args),
    /// List connections, channels, consumers, exchanges or bindings.
    List(list::Args),
    /// Create, list and delete super streams, which Kafka clients see as topics with several partitions.
    SuperStreams(super_streams::Args),
    /// Show the offsets and lag of the consumer groups of streams, or reset or delete them.
    Groups(groups::Args),
    /// List or delete MQTT sessions, subscriptions and retained messages.
    Mqtt(mqtt::Args),
    /// List, cancel or reschedule the messages in a delayed-message exchange.
    Scheduled(scheduled::Args),
    /// Show the path of a message through traced queues.
    Trace(trace::Args),
    /// Close client connections.
    Disconnect(disconnect::Args),
    /// Check, apply, list, explain and delete policies.
    Policy(policy::Args),
    /// Drain or decommission nodes, or remove them from the cluster.
    Node(node::Args),
    /// Manage users.
    User(user::Args),
    /// Manage virtual hosts.
    Vhost(vhost::Args),
    /// Manage users' permissions in virtual hosts.
    Permissions(permissions::Args),
    /// Manage runtime parameters, such as shovels and federation upstreams.
    Parameters(parameters::Args),
    /// Export, check and import definitions (everything except messages).
    Definitions(definitions::Args),
    /// Manage shovels, which move messages between queues, exchanges and brokers.
    Shovel(shovel::Args),
    /// Manage federation upstreams and show their links.
    Federation(federation::Args),
    /// Show and manage the sites of multi-active policies.
    Site(site::Args),
    /// Manage a standby site: follow another cluster, take over and fail back.
    Standby(standby::Args),
    /// Migrate definitions and messages from a running RabbitMQ broker or Kafka cluster.
    Migrate(Box<migrate::Args>),
    /// Write a node's configuration file and the cluster secret.
    Init(init::Args),
    /// Generate a cluster secret and print it.
    Secret(secret::Args),
    /// Check and show node configuration.
    Config(config::Args),
    /// Back up messages and definitions from a running cluster.
    Backup(backup::Args),
    /// Restore messages and definitions from a backup.
    Restore(restore::Args),
    /// Check this machine for problems that would affect a node. Covers ports, DNS, peers, clocks, file limits,
    /// memory, disk, secrets, certificates and the bucket, where it writes and deletes one object.
    Doctor(doctor::Args),
    /// Check that the node in this container is ready. Needs no login, and exits with 0 or 1.
    Health,
    /// Rebuild a cluster from one node's data after a majority of the nodes is permanently lost.
    Recover(recover::Args),
    /// List the messages that were set aside after an unclean takeover or a suspected loss.
    Salvage(salvage::Args),
    /// Measure throughput and latency of any AMQP 0-9-1, AMQP 1.0, STOMP or MQTT broker.
    Bench(Box<bench::Args>),
    /// Inject faults into a local cluster under load, and account for every message.
    Drill(Box<drill::Args>),
    /// Print a shell completion script.
    Completion(manual::Completion),
    /// Generate man pages.
    Manual(manual::Manual),
}

/// The definition of the command line, from which help, completions and the reference are generated.
#[must_use]
pub fn command() -> clap::Command {
    <Cli as clap::CommandFactory>::command()
}

/// Runs the command that the process was started with. `commit` is the program's commit; it is absent or empty if unknown.
#[must_use]
pub fn main(commit: Option<&str>) -> ExitCode {
    if let Some(commit) = commit.filter(|commit| !commit.is_empty()) {
        version::set_commit(commit);
    }
    if let Some(status) = warren_ctl::main() {
        return status;
    }
    // This precedes the parser, so that a container can be stopped as soon as it has started.
    let is_server = rabbitmq_server::is_called()
        || std::env::args_os().skip(1).find(|word| word != "--json").is_some_and(|word| word == "server");
    if is_server && let Err(error) = restart::watch_signals() {
        return complain(&CliError::signals(error));
    }
    descriptors::raise();
    if rabbitmq_server::is_called() {
        return rabbitmq_server::main().unwrap_or_else(|error| complain(&error));
    }
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) if error.use_stderr() && std::env::args().any(|arg| arg == "--json") => {
            let usage = CliError::Usage(error.to_string().trim_end().to_owned());
            output::for_programs();
            return complain(&usage);
        }
        Err(error) => error.exit(),
    };
    if cli.json {
        output::for_programs();
    }
    let ended = run(&cli.command).and_then(|ended| output::finish(ended).map(|()| ended));
    ended.unwrap_or_else(|error| complain(&error))
}

fn run(command: &Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Server(args) => server::run(args),
        Command::Cluster(args) => cluster::run(args),
        Command::Status(args) => status::run(args),
        Command::Incidents(args) => incidents::run(args),
        Command::Queues(args) => queues::run(args),
        Command::List(args) => list::run(args),
        Command::SuperStreams(args) => super_streams::run(args),
        Command::Groups(args) => groups::run(args),
        Command::Mqtt(args) => mqtt::run(args),
        Command::Scheduled(args) => scheduled::run(args),
        Command::Trace(args) => trace::run(args),
        Command::Disconnect(args) => disconnect::run(args),
        Command::Policy(args) => policy::run(args),
        Command::Node(args) => node::run(args),
        Command::User(args) => user::run(args),
        Command::Vhost(args) => vhost::run(args),
        Command::Permissions(args) => permissions::run(args),
        Command::Parameters(args) => parameters::run(args),
        Command::Definitions(args) => definitions::run(args),
        Command::Shovel(args) => shovel::run(args),
        Command::Federation(args) => federation::run(args),
        Command::Site(args) => site::run(args),
        Command::Standby(args) => standby::run(args),
        Command::Migrate(args) => migrate::run(args),
        Command::Init(args) => init::run(args),
        Command::Secret(args) => secret::run(args),
        Command::Config(args) => config::run(args),
        Command::Backup(args) => backup::run(args),
        Command::Restore(args) => restore::run(args),
        Command::Doctor(args) => doctor::run(args),
        Command::Health => health::run(),
        Command::Recover(args) => recover::run(args),
        Command::Salvage(args) => salvage::run(args),
        Command::Bench(args) => bench::run(args),
        Command::Drill(args) => drill::run(args),
        Command::Completion(args) => manual::complete(args),
        Command::Manual(args) => manual::write(args),
    }
}

/// Converts a time to milliseconds since 1970. Besides RFC 3339, it accepts the form that the commands print, zones such
/// as `+0200`, and times without seconds. A time without a zone would be ambiguous.
fn parse_time(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_uppercase().replace("UTC", "Z").replace('T', " ");
    let formats = ["%Y-%m-%d %H:%M:%S%.f %#z", "%Y-%m-%d %H:%M %#z"];
    let time = formats.iter().find_map(|format| chrono::DateTime::parse_from_str(&text, format).ok())?;
    u64::try_from(time.timestamp_millis()).ok()
}

/// Reports why a command failed, and returns the exit status for it.
fn complain(error: &CliError) -> ExitCode {
    let (status, word) = error.kind();
    output::complain(&if output::is_for_programs() {
        serde_json::json!({ "error": word, "reason": error.to_string() }).to_string()
    } else {
        format!("warren: {error}")
    });
    ExitCode::from(status)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::Cli;

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
    }

    /// All commands inherit `--json` from the top level.
    #[test]
    fn every_command_speaks_to_programs() {
        fn lines(command: &clap::Command, before: &[String], found: &mut Vec<Vec<String>>) {
            let line = [before, &[command.get_name().to_owned()]].concat();
            command.get_subcommands().for_each(|sub| lines(sub, &line, found));
            found.push(line);
        }
        let mut command = Cli::command();
        command.build();
        let mut found = Vec::new();
        lines(&command, &[], &mut found);
        assert!(found.len() > 50);
        for line in found.iter().filter(|line| !line.contains(&"help".to_owned())) {
            let own = line[1..].iter().fold(&command, |command, name| command.find_subcommand(name).unwrap());
            assert!(own.get_arguments().any(|arg| arg.get_long() == Some("json")), "{line:?}");
        }
    }

    /// Removing something is always called `delete`; older names still work.
    #[test]
    fn one_word_for_one_act() {
        for (now, before) in [
            ("permissions delete bob", "permissions clear bob"),
            ("permissions delete-topic bob", "permissions clear-topic bob"),
            ("parameters delete shovel s", "parameters clear shovel s"),
            ("user limit delete bob", "user limit clear bob"),
            ("vhost limit delete v", "vhost limit clear v"),
            ("federation delete up", "federation forget up"),
            ("federation add up --uri amqp://x", "federation upstream up --uri amqp://x"),
            ("node delete node-3 --force", "node forget node-3 --force"),
            ("queues rebalance --vhost v", "queues rebalance --only v"),
            ("user password bob new", "user passwd bob new"),
        ] {
            let parse = |line: &str| Cli::try_parse_from(["warren"].into_iter().chain(line.split(' ')));
            let now = parse(now).unwrap();
            let before = parse(before).unwrap();
            assert_eq!(format!("{now:?}"), format!("{before:?}"));
        }
        assert!(Cli::try_parse_from(["warren", "user", "list", "--json"]).unwrap().json);
        assert!(Cli::try_parse_from(["warren", "--json", "policy", "list"]).unwrap().json);
    }
}
