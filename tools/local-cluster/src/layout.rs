//! The directory of a cluster on this machine. It has `node-i/` with `config.toml`, `pid`, `log` and
//! `data/` for each node, the cluster's `secret`, and `policy.toml` if there is a policy file.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use toml_edit::{DocumentMut, Item, Table, value};
use warren_config::{Config, ConfigError, load};
use warren_http_client::Target;

use super::ClusterError;
use super::ports::Ports;

/// All nodes of clusters on this machine listen on the loopback address.
pub(super) const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The nodes of a cluster's directory.
#[derive(Debug)]
pub struct Layout {
    /// The cluster's directory.
    pub directory: PathBuf,
    /// The nodes, ordered by number.
    pub nodes: Vec<Node>,
}

/// A node of the cluster.
#[derive(Debug)]
pub struct Node {
    /// The name of the node's directory, such as `node-1`.
    pub name: String,
    /// The node's directory.
    pub directory: PathBuf,
    /// The node's configuration.
    pub config: Config,
}

/// Options for new nodes.
#[derive(Debug)]
pub struct Options<'a> {
    /// The number of nodes; by default the existing ones, or three.
    pub nodes: Option<usize>,
    /// The first node's AMQP port; 0 picks free ports.
    pub amqp_port: Option<u16>,
    /// The first node's HTTP port; 0 picks free ports.
    pub http_port: Option<u16>,
    /// A policy file to copy into the cluster's directory.
    pub policy: Option<&'a Path>,
    /// Configuration options as `section.key` and value.
    pub settings: &'a [(String, String)],
    /// Whether the last node only votes.
    pub witness: bool,
}

/// The file with the cluster's secret.
const SECRET: &str = "secret";
/// How many nodes a new cluster has by default.
const NODES: usize = 3;
const AMQP_PORT: u16 = 5672;
const HTTP_PORT: u16 = 15672;

impl Node {
    /// The path of the configuration file.
    #[must_use]
    pub fn config_file(&self) -> PathBuf {
        self.directory.join("config.toml")
    }

    /// The file that receives the node's output.
    #[must_use]
    pub fn log_file(&self) -> PathBuf {
        self.directory.join("log")
    }

    /// The path of the pid file.
    #[must_use]
    pub fn pid_file(&self) -> PathBuf {
        self.config.node.pid_file.clone().unwrap_or_else(|| self.directory.join("pid"))
    }

    /// The base URL of the HTTP API.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}", self.config.http.listen)
    }

    /// The address and login for requests to this node.
    pub fn target(&self) -> Target {
        let users = &self.config.users;
        Target {
            node: self.url(),
            authorities: None,
            username: users.default_user.clone(),
            password: users.default_password.clone(),
        }
    }

    pub(super) fn read(directory: PathBuf) -> Result<Self, ClusterError> {
        let name = directory.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned());
        let read = || -> Result<Config, ConfigError> {
            let mut config = load(Some(&directory.join("config.toml")), [], &[])?;
            // Commands log in to the nodes as this user.
            config.users.default_password = config.users.password()?;
            Ok(config)
        };
        match read() {
            Ok(config) => Ok(Self { name, directory, config }),
            Err(error) => Err(ClusterError::Config { node: name, error }),
        }
    }
}

impl Layout {
    /// Finds the nodes in a directory.
    ///
    /// # Errors
    /// There are none, or a configuration is invalid.
    pub fn open(directory: &Path) -> Result<Self, ClusterError> {
        let layout = Self::find(directory)?;
        if layout.nodes.is_empty() {
            return Err(ClusterError::NoCluster(directory.to_owned()));
        }
        Ok(layout)
    }

    /// Finds the nodes in a directory, and creates the missing ones.
    ///
    /// # Errors
    /// An option contradicts the existing nodes, no port is free, or a file cannot be written.
    pub fn open_or_create(directory: &Path, options: &Options<'_>) -> Result<Self, ClusterError> {
        std::fs::create_dir_all(directory).map_err(ClusterError::file("create the directory", directory))?;
        let directory = directory.canonicalize().map_err(ClusterError::file("find", directory))?;
        let mut layout = Self::find(&directory)?;
        layout.check(options)?;
        let count = options.nodes.unwrap_or(layout.nodes.len().max(if layout.nodes.is_empty() { NODES } else { 0 }));
        if count > layout.nodes.len() {
            layout.add_nodes(count, options)?;
        }
        Ok(layout)
    }

    fn find(directory: &Path) -> Result<Self, ClusterError> {
        let mut nodes = Vec::new();
        for number in 1.. {
            let node = directory.join(format!("node-{number}"));
            if !node.join("config.toml").is_file() {
                break;
            }
            nodes.push(Node::read(node)?);
        }
        Ok(Self { directory: directory.to_owned(), nodes })
    }

    /// Refuses options that contradict existing nodes, since those are never changed.
    fn check(&self, options: &Options<'_>) -> Result<(), ClusterError> {
        let Some(first) = self.nodes.first() else { return Ok(()) };
        let differs = |found: String, option: String| {
            Err(ClusterError::Conflict { directory: self.directory.clone(), found, option })
        };
        for (port, listen, option) in [
            (options.amqp_port, first.config.amqp.listen, "--amqp-port"),
            (options.http_port, first.config.http.listen, "--http-port"),
        ] {
            if let Some(port) = port.filter(|port| *port != 0 && *port != listen.port()) {
                return differs(format!("first node listens on {listen}"), format!("{option} {port}"));
            }
        }
        match options.nodes {
            Some(nodes) if nodes < self.nodes.len() => {
                differs(format!("node count is {}", self.nodes.len()), format!("--nodes {nodes}"))
            }
            _ => Ok(()),
        }
    }

    /// Adds nodes until there are `count`. Their seeds are all nodes, old and new.
    fn add_nodes(&mut self, count: usize, options: &Options<'_>) -> Result<(), ClusterError> {
        let first = self.nodes.len();
        // A cluster that was created without a secret stays without one.
        let secret_file = self.directory.join(SECRET);
        if first == 0 && !secret_file.exists() {
            let secret = warren_trust::draw().map_err(ClusterError::Secret)?;
            warren_trust::write_secret(&secret_file, &secret, &self.directory)
                .map_err(ClusterError::file("write", &secret_file))?;
        }
        let mut ports = Ports::new(&self.nodes)?;
        let mut listens = Vec::new();
        for index in first..count {
            let amqp = self.port(index, options.amqp_port, AMQP_PORT, &mut ports, |config| config.amqp.listen)?;
            let http = self.port(index, options.http_port, HTTP_PORT, &mut ports, |config| config.http.listen)?;
            listens.push((amqp, http, ports.free()?, ports.free()?));
        }
        let mut seeds: Vec<String> = self.nodes.iter().map(|node| node.config.membership.listen.to_string()).collect();
        seeds.extend(listens.iter().map(|listen| listen.3.to_string()));
        let expected = self.nodes.first().map_or(count, |node| node.config.cluster.size());
        // More threads than cores only wake each other.
        let threads = std::thread::available_parallelism().map_or(1, usize::from).div_ceil(count).min(256);
        // A node with another cluster name could not join.
        let cluster = self.nodes.first().map(|node| node.config.cluster.name.clone());
        if let Some(policy) = options.policy {
            let copy = self.policy_file();
            if !copy.exists() {
                std::fs::copy(policy, &copy).map_err(ClusterError::file("copy the policy file", policy))?;
            }
        }
        for (index, (amqp, http, peer, membership)) in (first..count).zip(listens) {
            let name = format!("node-{}", index + 1);
            let directory = self.directory.join(&name);
            let mut file = DocumentMut::new();
            set_option(&mut file, "node.name", value(&name));
            set_option(&mut file, "node.data", value("data"));
            set_option(&mut file, "node.pid-file", value("pid"));
            set_option(&mut file, "node.threads", value(i64::try_from(threads).unwrap_or(1)));
            set_option(&mut file, "amqp.listen", value(amqp.to_string()));
            set_option(&mut file, "peer.listen", value(peer.to_string()));
            set_option(&mut file, "membership.listen", value(membership.to_string()));
            set_option(&mut file, "http.listen", value(http.to_string()));
            set_option(&mut file, "http.drills", value(".."));
            set_option(&mut file, "cluster.seeds", value(seeds.iter().collect::<toml_edit::Array>()));
            set_option(&mut file, "cluster.expected-size", value(i64::try_from(expected).unwrap_or(i64::MAX)));
            if let Some(cluster) = &cluster {
                set_option(&mut file, "cluster.name", value(cluster));
            }
            if secret_file.exists() {
                set_option(&mut file, "cluster.secret-file", value(format!("../{SECRET}")));
            }
            if self.policy_file().exists() {
                set_option(&mut file, "policy.file", value("../policy.toml"));
            }
            if options.witness && index + 1 == count {
                set_option(&mut file, "node.votes-only", value(true));
            }
            for (key, text) in options.settings {
                let parsed = text.parse::<toml_edit::Value>().unwrap_or_else(|_| text.as_str().into());
                set_option(&mut file, key, Item::Value(parsed));
            }
            let text = format!(
                "# {name} of a local cluster. `warren cluster up` wrote this file, and changes it\n# only to add \
                 listeners for --all-protocols. See deploy/warren.toml for all options.\n{file}"
            );
            std::fs::create_dir_all(&directory).map_err(ClusterError::file("create the directory", &directory))?;
            let path = directory.join("config.toml");
            std::fs::write(&path, text).map_err(ClusterError::file("write", &path))?;
            self.nodes.push(Node::read(directory)?);
        }
        Ok(())
    }

    fn policy_file(&self) -> PathBuf {
        self.directory.join("policy.toml")
    }

    /// The address of a new node's listener. Its port is the first node's port plus `index`, or any
    /// free one if 0 is asked for.
    fn port(
        &self,
        index: usize,
        asked: Option<u16>,
        default: u16,
        ports: &mut Ports,
        of: impl Fn(&Config) -> SocketAddr,
    ) -> Result<SocketAddr, ClusterError> {
        let first = match (asked, self.nodes.first()) {
            (Some(0), _) => return ports.free(),
            (Some(port), _) => port,
            (None, Some(node)) => of(&node.config).port(),
            (None, None) => default,
        };
        let port = u16::try_from(index).ok().and_then(|index| first.checked_add(index));
        port.map(|port| SocketAddr::new(HOST, port)).ok_or(ClusterError::PortRange { first, nodes: index })
    }
}

/// Sets `section.key`; each section is a table.
pub fn set_option(file: &mut DocumentMut, key: &str, item: Item) {
    let (section, key) = key.split_once('.').unwrap_or(("node", key));
    let table = file.entry(section).or_insert_with(|| Item::Table(Table::new()));
    if let Some(table) = table.as_table_like_mut() {
        table.insert(key, item);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn options(nodes: Option<usize>, amqp_port: Option<u16>) -> Options<'static> {
        Options { nodes, amqp_port, http_port: Some(0), policy: None, settings: &[], witness: false }
    }

    #[test]
    fn new_nodes_have_each_other_as_seeds() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::open_or_create(directory.path(), &options(None, Some(30_100))).unwrap();
        assert_eq!(layout.nodes.len(), 3);
        let seeds: Vec<_> = layout.nodes.iter().map(|node| node.config.membership.listen.to_string()).collect();
        for (index, node) in layout.nodes.iter().enumerate() {
            assert_eq!(node.config.amqp.listen.port(), 30_100 + index as u16);
            assert_eq!(node.config.cluster.seeds, seeds);
            assert_eq!(node.config.cluster.size(), 3);
            assert_eq!(node.config.node.data, layout.directory.join(format!("node-{}/data", index + 1)));
        }
        let all: std::collections::BTreeSet<_> = layout
            .nodes
            .iter()
            .flat_map(|n| [n.config.http.listen, n.config.peer.listen, n.config.membership.listen])
            .collect();
        assert_eq!(all.len(), 9);
    }

    #[test]
    fn a_cluster_can_be_reopened_and_extended() {
        let directory = tempfile::tempdir().unwrap();
        let settings = [("cluster.name".to_owned(), "mine".to_owned())];
        let first = Options { settings: &settings, ..options(Some(1), Some(0)) };
        let made = Layout::open_or_create(directory.path(), &first).unwrap();
        let found = Layout::open_or_create(directory.path(), &options(None, None)).unwrap();
        assert_eq!(found.nodes[0].config, made.nodes[0].config);
        assert_eq!(found.nodes.len(), 1);
        let grown = Layout::open_or_create(directory.path(), &options(Some(2), Some(0))).unwrap();
        assert_eq!(grown.nodes[0].config, made.nodes[0].config);
        assert_eq!(grown.nodes[1].config.cluster.seeds[0], made.nodes[0].config.membership.listen.to_string());
        assert_eq!((grown.nodes[1].config.cluster.size(), grown.nodes[1].config.cluster.name.as_str()), (1, "mine"));
    }

    #[test]
    fn conflicting_options_are_rejected() {
        let directory = tempfile::tempdir().unwrap();
        assert!(Layout::open(directory.path()).unwrap_err().to_string().contains("no cluster in"));
        Layout::open_or_create(directory.path(), &options(Some(3), Some(30_200))).unwrap();
        for (wrong, option) in
            [(options(Some(2), None), "--nodes 2"), (options(None, Some(30_300)), "--amqp-port 30300")]
        {
            let error = Layout::open_or_create(directory.path(), &wrong).unwrap_err().to_string();
            assert!(error.contains(option), "{error}");
        }
    }

    #[test]
    fn settings_and_the_policy_file_reach_every_node() {
        let directory = tempfile::tempdir().unwrap();
        let policy = directory.path().join("mine.toml");
        std::fs::write(&policy, "").unwrap();
        let settings = [("cluster.lease".to_owned(), "1s".to_owned()), ("node.shards".to_owned(), "2".to_owned())];
        let options = Options { policy: Some(&policy), settings: &settings, ..options(Some(2), Some(0)) };
        let layout = Layout::open_or_create(&directory.path().join("c"), &options).unwrap();
        for node in &layout.nodes {
            assert_eq!(node.config.node.shards, 2);
            assert_eq!(node.config.cluster.lease.to_string(), "1s");
            assert!(node.config.policy.file.as_ref().unwrap().exists());
        }
    }
}
