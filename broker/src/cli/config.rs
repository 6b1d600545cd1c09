//! `warren config`: checks a configuration file, shows the settings that a node would run with, and converts
//! RabbitMQ's configuration.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use warren_config::load;
use warren_config::rabbitmq::{self, Environment};

use super::server::{Settings, variables};
use super::{CliError, output, rabbitmq_server};

/// What to do with a configuration.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Validate a configuration file.
    Check {
        /// The configuration file.
        file: PathBuf,
    },
    /// Print the effective configuration: the file, environment variables and --set options combined.
    Show(Settings),
    /// Convert RabbitMQ's configuration files and RABBITMQ_* variables to TOML. The output includes passwords.
    Convert {
        /// RabbitMQ's configuration directory, or its main file; /etc/rabbitmq by default. conf.d, advanced.config,
        /// enabled_plugins and rabbitmq-env.conf are read from the same directory.
        path: Option<PathBuf>,
        /// Write to a new file that only its owner can read, instead of standard output.
        #[arg(long, short, value_name = "FILE")]
        output: Option<PathBuf>,
    },
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    match &args.action {
        Action::Check { file } => {
            load(Some(file), [], &[])?;
            output::say(&format!("{} is valid", file.display()))?;
        }
        Action::Show(settings) => {
            let text = settings.load()?.to_redacted_toml().map_err(|error| CliError::Node(error.to_string()))?;
            output::say(text.trim_end())?;
        }
        Action::Convert { path, output } => {
            let config = rabbitmq_server::report(rabbitmq::load(&environment(path.as_deref())?, None, &[])?);
            let text = config.to_minimal_toml().map_err(|error| CliError::Node(error.to_string()))?;
            match output {
                None => output::say(text.trim_end())?,
                Some(file) => {
                    let created = File::options().write(true).create_new(true).mode(0o600).open(file);
                    created.and_then(|mut it| it.write_all(text.as_bytes())).map_err(CliError::file("write", file))?;
                }
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// RabbitMQ's environment, with `path` as its configuration directory or main file.
fn environment(path: Option<&Path>) -> Result<Environment, CliError> {
    let Some(path) = path else { return Ok(Environment::read(variables())?) };
    if path.metadata().map_err(CliError::file("read", path))?.is_dir() {
        return Ok(Environment::read_from(variables(), Some(path))?);
    }
    let main = ("RABBITMQ_CONFIG_FILE".to_owned(), path.display().to_string());
    Ok(Environment::read_from(variables().chain([main]), path.parent())?)
}
