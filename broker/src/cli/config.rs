//! `warren config`: checks a configuration file, and shows the settings that a node would run with.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;
use warren_config::load;

use super::server::Settings;
use super::{CliError, output};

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
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    match &args.action {
        Action::Check { file } => {
            load(Some(file), [], &[])?;
            output::say(&format!("{} is valid", file.display()))?;
        }
        Action::Show(settings) => {
            let mut config = settings.load()?;
            config.users.default_password = "(not shown)".into();
            config.hide_backend_secrets();
            let text = toml::to_string(&config).map_err(|error| CliError::Node(error.to_string()))?;
            output::say(text.trim_end())?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
