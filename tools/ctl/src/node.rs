//! Finds the node's control socket or control port, and sends requests to it.

use std::io::{self, ErrorKind, Read};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value;
use warren_config::control::socket_in;
use warren_config::rabbitmq::Environment;
use warren_http_client::model::{NodeSettings, NodeStatus, SettingChange, control_paths, resolve_node};
use warren_http_client::{Client, ClientError, ControlStream, connect_socket, encode};

use crate::arguments::Arguments;
use crate::error::{Error, Result};
use crate::remote::Remote;

/// The node that a command is for. It may not be running.
pub(crate) struct Node {
    /// RabbitMQ's variables, with `--node` and `--longnames` applied.
    pub(crate) environment: Environment,
    /// The name that must answer, if `--node` names another node than the default and did not select the socket.
    expected: Option<String>,
    route: Arc<Route>,
    client: Client,
    timeout: Duration,
}

/// The ways to a node: its socket, or if that does not exist here, its port.
struct Route {
    /// `None` if the configured socket belongs to another node.
    socket: Option<PathBuf>,
    /// `None` if the configured socket is meant, whose node may have any name.
    remote: Option<Remote>,
    /// Whether `--node` names a host other than the default node's.
    is_on_another_host: bool,
    /// The node's address, if the last connection went to its port.
    address: Mutex<Option<IpAddr>>,
}

impl Route {
    /// Decides for each connection, because a node that is starting on this machine has no socket yet.
    fn connect(&self) -> io::Result<Box<dyn ControlStream>> {
        let (stream, address) = self.find()?;
        *self.address.lock().unwrap_or_else(PoisonError::into_inner) = address;
        Ok(stream)
    }

    fn find(&self) -> io::Result<(Box<dyn ControlStream>, Option<IpAddr>)> {
        let local = self.socket.as_ref().map(|socket| connect_socket(socket).map_err(|error| (socket, error)));
        let problem = match local {
            Some(Ok(stream)) => return Ok((Box::new(stream), None)),
            Some(Err((socket, error))) => {
                let hint = match error.kind() {
                    ErrorKind::PermissionDenied => "Only root or the node's system user can run rabbitmqctl.",
                    _ => "The node is not running, or has another name.",
                };
                let problem = format!("{}: {error}\n{hint}", socket.display());
                if error.kind() != ErrorKind::NotFound && !self.is_on_another_host {
                    return Err(io::Error::other(problem));
                }
                Some(problem)
            }
            None => None,
        };
        let Some(remote) = &self.remote else { return Err(io::Error::other(problem.unwrap_or_default())) };
        let explain = |why| io::Error::other(problem.filter(|_| !self.is_on_another_host).unwrap_or(why));
        let (stream, address) = remote.connect().map_err(explain)?;
        // A node that has started on this machine in the meantime has opened its socket before its port.
        let is_local = self.socket.as_ref().is_some_and(|socket| connect_socket(socket).is_ok());
        Ok((stream, Some(address).filter(|_| !is_local)))
    }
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
        let own_variables = variables.clone();
        let given = arguments.option("node");
        if given.is_some_and(|name| name.is_empty() || name.contains('/')) {
            return Err(Error::Usage("Invalid value for --node: expected a name such as rabbit@host".to_owned()));
        }
        variables.extend(given.map(|name| ("RABBITMQ_NODENAME".to_owned(), name.to_owned())));
        let environment = read(&variables)?;
        let configured = configured_socket(&variables)?;
        let expected = given.filter(|_| configured.is_some() && environment.node_name() != default_name);
        let name = environment.node_name();
        let remote = (configured.is_none() || expected.is_some())
            .then(|| Remote::new(name.clone(), own_variables, arguments.option("erlang-cookie"), timeout));
        let socket = Some(configured.unwrap_or_else(|| environment.control_socket(&name)));
        let is_foreign = |socket: &Path, name| {
            let status = Client::over_socket(socket, timeout).get::<NodeStatus>(control_paths::STATUS, &[]);
            status.is_ok_and(|status| resolve_node([status.name.as_str()], name).is_none())
        };
        let socket = socket.filter(|socket| !expected.is_some_and(|name| is_foreign(socket, name)));
        let host = |name: &str| name.split(['@', '.']).nth(1).unwrap_or_default().to_owned();
        let is_on_another_host = ![host(&default_name), "localhost".to_owned()].contains(&host(&name));
        let route = Arc::new(Route { socket, remote, is_on_another_host, address: Mutex::default() });
        let dialed = Arc::clone(&route);
        let client = Client::over(move || dialed.connect(), timeout);
        Ok(Self { expected: expected.map(str::to_owned), environment, route, client, timeout })
    }

    /// The node's address, if it has answered on its control port instead of a socket on this machine.
    pub(crate) fn remote_address(&self) -> Option<IpAddr> {
        *self.route.address.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails for a node on another machine. `what` is the part of that machine which the command uses.
    pub(crate) fn require_local(&self, what: &str) -> Result {
        match self.remote_address() {
            None => Ok(()),
            Some(_) => Err(Error::Failed(format!(
                "This command uses {what} of node {}, so it must run on that node's machine or in its container.",
                self.environment.node_name()
            ))),
        }
    }

    /// Whether the node's process still has its socket or port, which it closes last.
    pub(crate) fn is_present(&self) -> bool {
        match self.remote_address() {
            Some(_) => self.route.connect().is_ok(),
            None => self.route.socket.as_ref().is_some_and(|socket| socket.exists()),
        }
    }

    pub(crate) fn status(&self) -> Result<NodeStatus> {
        let status: NodeStatus = self.get(control_paths::STATUS)?;
        if self.remote_address().is_some() {
            // The first PID namespace has the same name on every machine.
            return Ok(NodeStatus { pid_namespace: None, ..status });
        }
        match &self.expected {
            Some(name) if resolve_node([status.name.as_str()], name).is_none() => {
                Err(Error::Unavailable(format!("The configured socket belongs to node {}, not to {name}", status.name)))
            }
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

    /// The body of a response that may never end.
    pub(crate) fn stream(&self, path: &str) -> Result<impl Read + use<>> {
        self.send(|client| client.stream(path, &[]))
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
        let name = self.environment.node_name();
        let problem = format!("Unable to perform an operation on node '{name}': {}", reason.trim_start_matches("io: "));
        // The client reports its cause as text.
        if reason.starts_with("timeout") {
            Error::Timeout(format!("Node '{name}' did not respond within {} seconds", self.timeout.as_secs()))
        } else if reason.contains("Permission denied") {
            Error::Unavailable(problem)
        } else {
            Error::Unreachable(problem)
        }
    }
}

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
