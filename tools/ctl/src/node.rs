//! Finds the node's control socket, and sends requests to it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value;
use warren_config::control::socket_in;
use warren_config::rabbitmq::Environment;
use warren_http_client::model::{NodeSettings, NodeStatus, SettingChange, control_paths, resolve_node};
use warren_http_client::{Client, ClientError, encode};

use crate::arguments::Arguments;
use crate::error::{Error, Result};

/// The node that a command is for. It may not be running.
pub(crate) struct Node {
    /// RabbitMQ's variables, with `--node` and `--longnames` applied.
    pub(crate) environment: Environment,
    /// The name that must answer, if `--node` names another node than the default and did not select the socket.
    expected: Option<String>,
    /// Whether `--node` names a host other than the default node's.
    pub(crate) is_on_another_host: bool,
    socket: PathBuf,
    client: Client,
    timeout: Duration,
}

impl Node {
    /// `timeout` limits each request.
    pub(crate) fn locate(arguments: &Arguments, timeout: Duration) -> Result<Self> {
        let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            name.into_string().ok().zip(value.into_string().ok())
        };
        let mut variables: Vec<(String, String)> = std::env::vars_os().filter_map(text).collect();
        if arguments.flag("longnames") {
            variables.push(("RABBITMQ_USE_LONGNAME".to_owned(), "true".to_owned()));
        }
        let plugins_file = arguments.option("enabled-plugins-file");
        variables.extend(plugins_file.map(|file| ("RABBITMQ_ENABLED_PLUGINS_FILE".to_owned(), file.to_owned())));
        let read = |variables: &[(String, String)]| {
            Environment::read(variables.to_vec()).map_err(|error| Error::Failed(error.to_string()))
        };
        let default_name = read(&variables)?.node_name();
        let given = arguments.option("node");
        if given.is_some_and(|name| name.is_empty() || name.contains('/')) {
            return Err(Error::Usage("Invalid value for --node: expected a name such as rabbit@host".to_owned()));
        }
        variables.extend(given.map(|name| ("RABBITMQ_NODENAME".to_owned(), name.to_owned())));
        let environment = read(&variables)?;
        let configured = configured_socket(&variables)?;
        let expected = given.filter(|_| configured.is_some() && environment.node_name() != default_name);
        let socket = configured.unwrap_or_else(|| environment.control_socket(&environment.node_name()));
        let host = |name: &str| name.split(['@', '.']).nth(1).unwrap_or_default().to_owned();
        let is_on_another_host =
            ![host(&default_name), "localhost".to_owned()].contains(&host(&environment.node_name()));
        let client = Client::over_socket(&socket, timeout);
        Ok(Self { expected: expected.map(str::to_owned), environment, is_on_another_host, socket, client, timeout })
    }

    pub(crate) fn socket(&self) -> &Path {
        &self.socket
    }

    pub(crate) fn status(&self) -> Result<NodeStatus> {
        let status: NodeStatus = self.get(control_paths::STATUS)?;
        match &self.expected {
            Some(name) if resolve_node([status.name.as_str()], name).is_none() => Err(Error::Unavailable(format!(
                "The socket {} belongs to node {}, not to {name}. {REMOTE}",
                self.socket.display(),
                status.name
            ))),
            _ => Ok(status),
        }
    }

    /// The status; `None` if the node does not run.
    pub(crate) fn status_if_running(&self) -> Result<Option<NodeStatus>> {
        match self.status() {
            Err(Error::Unreachable(_)) => Ok(None),
            other => other.map(Some),
        }
    }

    pub(crate) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.send(|client| client.get(path, &[]))
    }

    pub(crate) fn settings(&self) -> Result<NodeSettings> {
        self.get(control_paths::SETTINGS)
    }

    pub(crate) fn change(&self, change: &SettingChange) -> Result {
        self.send(|client| client.post(control_paths::SETTINGS, change))
    }

    /// The response of a health check, whether it has passed or failed.
    pub(crate) fn check(&self, path: &str) -> Result<serde_json::Map<String, Value>> {
        self.send(|client| client.check(path))
    }

    pub(crate) fn rows(&self, path: &str) -> Result<Vec<Value>> {
        self.get(path)
    }

    pub(crate) fn put(&self, path: &str, body: &Value) -> Result {
        self.send(|client| client.put::<Value>(path, body)).map(drop)
    }

    pub(crate) fn post<T: DeserializeOwned>(&self, path: &str, text: String) -> Result<T> {
        self.send(|client| client.post_text(path, text))
    }

    pub(crate) fn delete(&self, path: &str, query: &[(&str, &str)]) -> Result {
        self.send(|client| client.delete::<Value>(path, query)).map(drop)
    }

    fn send<T>(&self, request: impl FnOnce(&Client) -> std::result::Result<T, ClientError>) -> Result<T> {
        request(&self.client).map_err(|error| match error {
            ClientError::Refused { status, reason } => Error::Rejected { status, reason },
            ClientError::Strange { .. } => Error::Failed(error.to_string()),
            ClientError::Unreachable { reason, .. } => self.no_response(&reason),
        })
    }

    fn no_response(&self, reason: &str) -> Error {
        let (name, socket) = (self.environment.node_name(), self.socket.display());
        let problem = format!("Unable to perform an operation on node '{name}': {socket}: {reason}");
        // The client reports its cause as text.
        if reason.starts_with("timeout") {
            Error::Timeout(format!("Node '{name}' did not respond within {} seconds", self.timeout.as_secs()))
        } else if reason.contains("Permission denied") {
            Error::Unavailable(format!("{problem}\nOnly root or the node's system user can run rabbitmqctl."))
        } else {
            Error::Unreachable(format!("{problem}\nThe node is not running, or has another name. {REMOTE}"))
        }
    }
}

const REMOTE: &str = "This command reaches only nodes on this machine; for others, use `warren COMMAND --node URL`.";

/// The option `control.socket`, if Warren's own variables or configuration file set it.
fn configured_socket(variables: &[(String, String)]) -> Result<Option<PathBuf>> {
    let variable =
        |wanted| variables.iter().find(|(name, value)| name == wanted && !value.is_empty()).map(|(_, value)| value);
    match (variable("WARREN_CONTROL__SOCKET"), variable("WARREN_CONFIG")) {
        (Some(socket), _) => Ok(Some(socket.into())),
        (None, Some(file)) => socket_in(Path::new(file)).map_err(|error| Error::Failed(error.to_string())),
        (None, None) => Ok(None),
    }
}

/// The path `/api/{resource}`, followed by the encoded names.
pub(crate) fn api(resource: &str, names: &[&str]) -> Result<String> {
    // The router would drop an empty segment, and so address another object.
    if names.contains(&"") {
        return Err(Error::Usage("A name must not be empty".to_owned()));
    }
    Ok(names.iter().fold(format!("/api/{resource}"), |path, name| format!("{path}/{}", encode(name))))
}
