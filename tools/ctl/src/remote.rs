//! Connects to the control port of a node whose socket is not on this machine. Both ends prove that they have the
//! cluster secret, and the node then sends its name. Warren has no port mapper, so the name identifies the right port.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use warren_config::Config;
use warren_config::control::{SHARED_PORTS, ports_from};
use warren_config::rabbitmq::{self, Environment};
use warren_http_client::ControlStream;
use warren_http_client::model::resolve_node;
use warren_trust::{BlockingStream, Trust, seal_blocking};

/// The longest time that connecting to one port may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest line with a node's name, in bytes.
const MAX_GREETING: u64 = 256;

/// The control port of a node, wherever it is.
pub(crate) struct Remote {
    node: String,
    /// This process's variables, which lead to the secret.
    variables: Vec<(String, String)>,
    /// The value of `--erlang-cookie`.
    cookie: Option<String>,
    timeout: Duration,
    /// The secret, and the port that this machine's configuration names.
    settings: OnceLock<(Trust, u16)>,
}

impl Remote {
    pub(crate) fn new(node: String, variables: Vec<(String, String)>, cookie: Option<&str>, timeout: Duration) -> Self {
        let timeout = timeout.clamp(Duration::from_secs(1), CONNECT_TIMEOUT);
        let cookie = cookie.map(str::to_owned);
        Self { node, variables, cookie, timeout, settings: OnceLock::new() }
    }

    /// Opens a connection, and returns it with the node's address. The error explains the failure.
    pub(crate) fn connect(&self) -> Result<(Box<dyn ControlStream>, IpAddr), String> {
        let (trust, first) = match self.settings.get() {
            Some(settings) => settings,
            None => self.read_settings().map(|settings| self.settings.get_or_init(|| settings))?,
        };
        let host = self.node.split_once('@').map_or("", |(_, host)| host);
        let addresses = (host, 0).to_socket_addrs().map_err(|error| format!("cannot resolve {host}: {error}"))?;
        let mut problem = None;
        for ip in addresses.map(|address| address.ip()) {
            for address in ports_from(*first).map(|port| SocketAddr::new(ip, port)) {
                let socket = match TcpStream::connect_timeout(&address, self.timeout) {
                    Ok(socket) => socket,
                    Err(error) if error.kind() == ErrorKind::ConnectionRefused => continue,
                    // The other ports of this address would take as long to fail.
                    Err(error) => {
                        problem.get_or_insert(format!("cannot connect to {address}: {error}"));
                        break;
                    }
                };
                problem.get_or_insert(match self.greet(socket, trust) {
                    Ok((name, stream)) if is_named(&name, &self.node) => return Ok((Box::new(Port(stream)), ip)),
                    Ok((name, _)) => format!("{address} belongs to node {name}"),
                    Err(error) => format!("{address} is not a Warren node with the same cookie or secret ({error})"),
                });
            }
        }
        Err(problem.unwrap_or_else(|| {
            format!(
                "nothing listens on port {first} of {host}. Check that the node runs and has a strong cookie. If it \
                 uses another port, set RABBITMQ_DIST_PORT for this command"
            )
        }))
    }

    /// Authenticates both ends, and reads the node's name. The node sends nothing more before a request.
    fn greet(&self, socket: TcpStream, trust: &Trust) -> io::Result<(String, BlockingStream)> {
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(self.timeout))?;
        let mut stream = seal_blocking(socket, trust)?;
        let mut name = String::new();
        BufReader::new((&mut stream).take(MAX_GREETING)).read_line(&mut name)?;
        Ok((name.trim_end().to_owned(), stream))
    }

    /// Finds the secret as a node on this machine would. Root's home directory has no cookie, but the node's may.
    fn read_settings(&self) -> Result<(Trust, u16), String> {
        let has_secret = |config: &Config| config.cluster.secret.is_some() || config.cluster.secret_file.is_some();
        let config = self.load(true).ok().filter(has_secret).map_or_else(|| self.load(false), Ok);
        let listen = config.as_ref().ok().and_then(|config| config.control.listen);
        let port = listen.map(|listen| listen.port()).filter(|port| *port != 0).unwrap_or(SHARED_PORTS.start);
        let trust = match &self.cookie {
            Some(cookie) => Trust::of_secret(cookie, false),
            None => {
                let cluster = config?.cluster;
                match (&cluster.secret_file, &cluster.secret) {
                    (Some(file), _) => Trust::read(file, false),
                    (None, Some(secret)) => Trust::of_secret(secret.expose(), false),
                    (None, None) => Err(io::Error::other(
                        "set --erlang-cookie, RABBITMQ_ERLANG_COOKIE or WARREN_CLUSTER__SECRET_FILE, or create \
                         $HOME/.erlang.cookie",
                    )),
                }
            }
        };
        Ok((trust.map_err(|error| format!("no usable cookie or cluster secret: {error}"))?, port))
    }

    fn load(&self, uses_home: bool) -> Result<Config, String> {
        let variables = self.variables.iter().filter(|(name, _)| uses_home || name != "HOME").cloned();
        let cookie = self.cookie.clone().map(|cookie| ("RABBITMQ_ERLANG_COOKIE".to_owned(), cookie));
        let file = self.variables.iter().find(|(name, file)| name == "WARREN_CONFIG" && !file.is_empty());
        // The node decides whether its cookie is strong enough.
        let overrides = [("cluster.allow-weak-secret".to_owned(), "true".to_owned())];
        let loaded = Environment::read(variables.chain(cookie))
            .and_then(|environment| rabbitmq::load(&environment, file.map(|(_, file)| Path::new(file)), &overrides));
        loaded.map(|loaded| loaded.config).map_err(|error| format!("cannot read the cookie: {error}"))
    }
}

/// Whether two node names are equal, if one of them may lack the domain of its host.
fn is_named(name: &str, given: &str) -> bool {
    let extends = |long: &str, short| long.strip_prefix(short).is_some_and(|domain: &str| domain.starts_with('.'));
    resolve_node([name], given).is_some() || extends(name, given) || extends(given, name)
}

/// A connection to a control port.
#[derive(Debug)]
struct Port(BlockingStream);

impl Read for Port {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for Port {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl ControlStream for Port {
    fn set_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.0.sock.set_read_timeout(timeout).and(self.0.sock.set_write_timeout(timeout))
    }
}
