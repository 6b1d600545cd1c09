//! The node that commands send requests to, and the user that they log in as.

use std::path::{Path, PathBuf};

use warren_config::Secret;
use warren_http_client as client;

use super::error::ValueError;

pub use warren_http_client::{Client, ClientError, encode};

/// Which node to ask, and as whom.
#[derive(Clone, Debug, clap::Args)]
pub struct Target {
    /// The HTTP address of any node in the cluster.
    #[arg(long, global = true, env = "WARREN_NODE", default_value = "http://127.0.0.1:15672", value_name = "URL")]
    pub node: String,
    /// CA certificates (PEM) to verify the node's certificate, instead of the system's.
    #[arg(long, global = true, env = "WARREN_AUTHORITIES", value_name = "FILE")]
    pub authorities: Option<PathBuf>,
    /// The user to authenticate as.
    #[arg(long, global = true, env = "WARREN_USERNAME", default_value = "guest", value_name = "NAME")]
    pub username: String,
    /// The user's password (default: guest). Other local users can see it in the process list, so prefer
    /// --password-file.
    #[arg(
        long,
        global = true,
        env = "WARREN_PASSWORD",
        default_value = "guest",
        value_name = "PASSWORD",
        hide_env_values = true,
        hide_default_value = true
    )]
    password: Secret,
    /// Read the user's password from a file.
    #[arg(long, global = true, env = "WARREN_PASSWORD_FILE", value_name = "FILE", value_parser = secret_file)]
    password_file: Option<Secret>,
}

impl Target {
    /// The user's password.
    pub(super) fn password(&self) -> &Secret {
        self.password_file.as_ref().unwrap_or(&self.password)
    }
}

/// Reads the file that an argument names.
pub(super) fn secret_file(file: &str) -> Result<Secret, ValueError> {
    Ok(Secret::read(Path::new(file))?)
}

/// An argument that may hold a password. `@FILE` stands for what is in the file, since others can see
/// the arguments of processes.
pub(super) fn text_or_file(argument: &str) -> Result<String, ValueError> {
    match argument.strip_prefix('@') {
        Some(file) => secret_file(file).map(|text| text.expose().to_owned()),
        None => Ok(argument.to_owned()),
    }
}

/// The same for a URI.
pub(super) fn uri(argument: &str) -> Result<warren_amqp::uri::Uri, ValueError> {
    Ok(text_or_file(argument)?.parse()?)
}

/// What to do, and whom to ask for it: the shape of every command that manages
/// something.
#[derive(Clone, Debug, clap::Args)]
pub struct Ask<A: clap::Subcommand> {
    #[command(subcommand)]
    pub(super) action: A,
    #[command(flatten)]
    pub(super) target: Target,
}

impl<A: clap::Subcommand> Ask<A> {
    /// A client of the chosen node.
    pub(super) fn client(&self) -> Client {
        Client::new(&self.target)
    }
}

impl From<&Target> for client::Target {
    fn from(target: &Target) -> Self {
        Self {
            node: target.node.clone(),
            authorities: target.authorities.clone(),
            username: target.username.clone(),
            password: target.password().clone(),
        }
    }
}
