//! Errors of commands. Each is a sentence for the person at the terminal.

use std::path::{Path, PathBuf};

use warren_backup_files::BackupError;
use warren_config::{ConfigError, SourceError};
use warren_local_cluster::ClusterError;

use super::client::ClientError;

/// Why the value of an argument is invalid. Clap adds the argument's name and the value.
#[derive(Debug, thiserror::Error)]
pub(super) enum ValueError {
    /// The value does not have this form.
    #[error("expected {0}")]
    Expected(&'static str),
    /// The file that the value names cannot be read.
    #[error(transparent)]
    File(#[from] SourceError),
    /// The value is not an AMQP URI.
    #[error(transparent)]
    Uri(#[from] warren_amqp::uri::UriError),
    /// The value is not JSON.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

/// Why a command did not do what it was asked.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The configuration is wrong.
    #[error("the configuration is not valid:\n{0}")]
    Config(#[from] ConfigError),
    /// A policy or other file is wrong.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] warren_config::data_directory::StorageError),
    /// The policy file is wrong.
    #[error("the policy file is not valid:\n{0}")]
    Policy(#[from] warren_policy_file::PolicyFileError),
    /// The node refused the request, or did not answer.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A cluster on this machine could not be started or stopped.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The load generator failed.
    #[error(transparent)]
    Load(#[from] warren_load::LoadError),
    /// A drill could not be carried out.
    #[error(transparent)]
    Drill(#[from] warren_drill::DrillError),
    /// The node could not run.
    #[error("{0}")]
    Node(String),
    /// Something could not be done with a file or a program.
    #[error("cannot {action} {}: {error}", path.display())]
    File {
        /// The action that failed.
        action: &'static str,
        /// The path of the file.
        path: PathBuf,
        /// The system's error.
        error: std::io::Error,
    },
    /// There is no backup, or nothing of it comes back.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// A migration cannot continue.
    #[error(transparent)]
    Migrate(#[from] warren_migrate::MigrateError),
    /// The arguments do not fit together, or are not what was expected.
    #[error("{0}")]
    Usage(String),
    /// The command failed for another reason.
    #[error("{0}")]
    Failed(String),
    /// The user did not confirm a removal.
    #[error("cancelled; nothing was changed")]
    Declined,
    /// Standard output could not be written.
    #[error("cannot write the output: {0}")]
    Output(std::io::Error),
}

impl CliError {
    /// The exit status, and a word for programs that read errors as JSON.
    pub(super) fn kind(&self) -> (u8, &'static str) {
        let client = match self {
            Self::Usage(_) => return (2, "usage"),
            Self::Client(error) | Self::Backup(BackupError::Client(error)) => error,
            _ => return (1, "failed"),
        };
        match client {
            ClientError::Unreachable { .. } => (3, "unreachable"),
            ClientError::Refused { status: 503, .. } => (3, "unavailable"),
            ClientError::Refused { .. } => (1, "refused"),
            ClientError::Strange { .. } => (1, "failed"),
        }
    }

    /// For `map_err`: the command cannot listen for signals.
    pub(crate) fn signals(error: std::io::Error) -> Self {
        Self::Node(format!("cannot listen for signals: {error}"))
    }

    /// For `map_err`: an action on a file failed.
    pub(crate) fn file(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.to_owned();
        move |error| Self::File { action, path, error }
    }
}
