//! The directory of a cluster on this machine. It has `node-i/` with `config.toml`, `pid`, `log` and
//! `data/` for each node, the cluster's `secret`, and `policy.toml` if there is a policy file.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use toml_edit::{DocumentMut, Item, Table, value};
use warren_config::{Config, ConfigError, load};
use warren_http_client::Target;

use super::ClusterError;
use super::ports::Ports;
use super::template::{self, Template};

/// All nodes of clusters on this machine listen on the loopback address.
pub(super) const HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The nodes of a cluster's directory.
#[derive(Debug)]
pub struct Layout {
    /// The cluster's directory.
    pub directory: PathBuf,
    /// The nodes, ordered by number.
    pub nodes: Vec<Node>,
    /// The nodes that the cluster has removed. They are neither started nor counted.
    pub removed: Vec<Node>,
}

/// A node of the cluster.
#[derive(Debug)]
pub struct Node {
    /// The name of the node's directory, such as `node-1`.
    pub name: String,
    /// The number in its name.
    pub number: usize,
    /// The node's directory.
    pub directory: PathBuf,
    /// The node's configuration.
    pub config: Config,
}

/// Options for new nodes.
#[derive(Debug)]
pub struct Options<'a> {
    /// The number of nodes, without the removed ones; by default the existing ones, or three.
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

    /// The configuration file, for editing.
    pub(super) fn document(&self) -> Result<DocumentMut, ClusterError> {
        let path = self.config_file();
        let text = std::fs::read_to_string(&path).map_err(ClusterError::file("read", &path))?;
        text.parse().map_err(std::io::Error::other::<toml_edit::TomlError>).map_err(ClusterError::file("parse", &path))
    }

    pub(super) fn read(cluster: &Path, number: usize) -> Result<Self, ClusterError> {
        let name = format!("node-{number}");
        let directory = cluster.join(&name);
        let read = || -> Result<Config, ConfigError> {
            let mut config = load(Some(&directory.join("config.toml")), [], &[])?;
            // Commands log in to the nodes as this user.
            config.users.default_password = config.users.password()?;
            Ok(config)
        };
        match read() {
            Ok(config) => Ok(Self { name, number, directory, config }),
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
        if layout.nodes.is_empty() && layout.removed.is_empty() {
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
        // The numbers have gaps if the directory of a removed node was deleted.
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        let number = |entry: std::fs::DirEntry| entry.file_name().to_str()?.strip_prefix("node-")?.parse().ok();
        let is_node = |number: &usize| *number > 0 && directory.join(format!("node-{number}/config.toml")).is_file();
        let numbers: BTreeSet<usize> = entries.filter_map(number).filter(is_node).collect();
        let all = numbers.into_iter().map(|number| Node::read(directory, number)).collect::<Result<Vec<_>, _>>()?;
        let (removed, nodes) = all.into_iter().partition(Node::is_removed);
        Ok(Self { directory: directory.to_owned(), nodes, removed })
    }

    /// The highest number of any node; 0 if there is none.
    #[must_use]
    pub fn last_number(&self) -> usize {
        self.nodes.iter().chain(&self.removed).map(|node| node.number).max().unwrap_or(0)
    }

    /// Deletes the nodes with a number above `last` that were never started, so that a failed command can be repeated
    /// with other options. Such a node has nothing but its configuration file.
    pub fn discard_unstarted(&mut self, last: usize) {
        let is_unstarted = |node: &mut Node| node.number > last && !node.log_file().exists();
        self.nodes.extract_if(.., is_unstarted).for_each(|node| discard(&node.directory));
    }

    /// Describes the options that no node has, because they apply only to new nodes.
    #[must_use]
    pub fn unapplied(&self, options: &Options<'_>) -> Vec<String> {
        let files: Vec<DocumentMut> = self.nodes.iter().filter_map(|node| node.document().ok()).collect();
        let is_set = |key: &str, text: &str| {
            let (section, key) = split_key(key);
            let wanted = parse_value(text).to_string();
            files
                .iter()
                .filter_map(|file| template::option(file, section, key))
                .any(|it| it.to_string().trim() == wanted)
        };
        let settings = options.settings.iter().filter(|(key, text)| !is_set(key, text));
        let mut notes: Vec<String> = settings
            .map(|(key, _)| format!("--set {key} applies only to new nodes: edit config.toml of the existing ones"))
            .collect();
        let copy = self.policy_file();
        if options.policy.is_some_and(|policy| std::fs::read(policy).ok() != std::fs::read(&copy).ok()) {
            notes.push(match copy.exists() {
                true => format!("--policy has no effect, because the nodes use {}", copy.display()),
                false => "--policy applies only to a new cluster: use `warren policy apply`".to_owned(),
            });
        }
        notes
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
            let first_port = usize::from(listen.port()).checked_sub(first.number - 1);
            if let Some(port) = port.filter(|port| *port != 0 && Some(usize::from(*port)) != first_port) {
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

    /// Adds nodes until there are `count`; on an error, it adds none.
    fn add_nodes(&mut self, count: usize, options: &Options<'_>) -> Result<(), ClusterError> {
        let last = self.last_number();
        self.write_nodes(last + 1..=last + count - self.nodes.len(), options)
            .inspect_err(|_| self.discard_unstarted(last))
    }

    /// Creates nodes with the options and listeners of the existing ones. Their seeds are all nodes, old and new.
    fn write_nodes(&mut self, numbers: RangeInclusive<usize>, options: &Options<'_>) -> Result<(), ClusterError> {
        let is_new = self.nodes.is_empty();
        let count = self.nodes.len() + numbers.clone().count();
        // A cluster that was created without a secret stays without one.
        let secret_file = self.directory.join(SECRET);
        if is_new && !secret_file.exists() {
            let secret = warren_trust::draw().map_err(ClusterError::Secret)?;
            warren_trust::write_secret(&secret_file, &secret, &self.directory)
                .map_err(ClusterError::file("write", &secret_file))?;
        }
        let mut ports = Ports::new(self.nodes.iter().chain(&self.removed))?;
        let mut template = Template::of(&self.nodes)?;
        let shared = template.shared();
        let inherited = template.listeners();
        let memberships = numbers.clone().map(|_| ports.free()).collect::<Result<Vec<_>, _>>()?;
        let seeds = self.nodes.iter().map(|node| node.config.membership.listen).chain(memberships.iter().copied());
        let seeds: toml_edit::Array = seeds.map(|seed| seed.to_string()).collect();
        let expected = self.nodes.first().map_or(count, |node| node.config.cluster.size());
        // More threads than cores only wake each other.
        let threads = std::thread::available_parallelism().map_or(1, usize::from).div_ceil(count).min(256);
        let policy_copy = self.policy_file();
        if let Some(policy) = options.policy.filter(|_| !policy_copy.exists()) {
            std::fs::copy(policy, &policy_copy).map_err(ClusterError::file("copy the policy file", policy))?;
        }
        for (number, membership) in numbers.clone().zip(memberships) {
            let name = format!("node-{number}");
            let mut file = shared.clone();
            set_option(&mut file, "node.name", value(&name));
            set_option(&mut file, "node.data", value("data"));
            set_option(&mut file, "node.pid-file", value("pid"));
            if is_new {
                set_option(&mut file, "node.threads", value(i64::try_from(threads).unwrap_or(1)));
                for (key, first) in [
                    ("amqp.listen", options.amqp_port.unwrap_or(AMQP_PORT)),
                    ("http.listen", options.http_port.unwrap_or(HTTP_PORT)),
                ] {
                    set_option(&mut file, key, value(nth_address(first, number - 1, &mut ports)?.to_string()));
                }
                set_option(&mut file, "http.drills", value(".."));
                set_option(&mut file, "cluster.secret-file", value(format!("../{SECRET}")));
            }
            // Port 0 lets each node pick its own port.
            for (section, key, address) in inherited.iter().filter(|(.., address)| address.port() != 0) {
                let asked = if section == "http" { options.http_port } else { options.amqp_port };
                let next = if asked == Some(0) { None } else { template.next_port((section, key), number, &mut ports) };
                let port = next.map_or_else(|| ports.free().map(|free| free.port()), Ok)?;
                let address = SocketAddr::new(address.ip(), port);
                set_option(&mut file, &format!("{section}.{key}"), value(address.to_string()));
            }
            set_option(&mut file, "peer.listen", value(ports.free()?.to_string()));
            set_option(&mut file, "membership.listen", value(membership.to_string()));
            set_option(&mut file, "cluster.seeds", value(seeds.clone()));
            set_option(&mut file, "cluster.expected-size", value(i64::try_from(expected).unwrap_or(i64::MAX)));
            if policy_copy.exists() && template::option(&file, "policy", "file").is_none() {
                set_option(&mut file, "policy.file", value("../policy.toml"));
            }
            let is_witness = options.witness && number == *numbers.end();
            if is_witness {
                set_option(&mut file, "node.votes-only", value(true));
            }
            // A witness must not have a zone.
            if is_witness || options.settings.iter().any(|(key, text)| key == "node.votes-only" && text == "true") {
                template::remove(&mut file, "node", "zone");
            }
            for (key, text) in options.settings {
                set_option(&mut file, key, Item::Value(parse_value(text)));
            }
            let text = format!(
                "# {name} of a local cluster. `warren cluster up` wrote this file, and changes it\n# only to add \
                 listeners for --all-protocols. See deploy/warren.toml for all options.\n{file}"
            );
            let directory = self.directory.join(&name);
            std::fs::create_dir_all(&directory).map_err(ClusterError::file("create the directory", &directory))?;
            let path = directory.join("config.toml");
            std::fs::write(&path, text).map_err(ClusterError::file("write", &path))?;
            // An invalid file would make every later command on this cluster fail.
            self.nodes.push(Node::read(&self.directory, number).inspect_err(|_| discard(&directory))?);
            template.push(number, file);
        }
        Ok(())
    }

    fn policy_file(&self) -> PathBuf {
        self.directory.join("policy.toml")
    }
}

/// The address `index` ports after `first`, or a free one if `first` is 0.
fn nth_address(first: u16, index: usize, ports: &mut Ports) -> Result<SocketAddr, ClusterError> {
    if first == 0 {
        return ports.free();
    }
    let port = u16::try_from(index).ok().and_then(|index| first.checked_add(index));
    port.map(|port| SocketAddr::new(HOST, port)).ok_or(ClusterError::PortRange { first, nodes: index })
}

/// Deletes a node's configuration file, and its directory if that is then empty.
fn discard(directory: &Path) {
    // The caller is already reporting an error.
    let _ = std::fs::remove_file(directory.join("config.toml")).and_then(|()| std::fs::remove_dir(directory));
}

fn split_key(key: &str) -> (&str, &str) {
    key.split_once('.').unwrap_or(("node", key))
}

/// Text that is not a TOML value is a string.
fn parse_value(text: &str) -> toml_edit::Value {
    text.parse().unwrap_or_else(|_| text.into())
}

/// Sets `section.key`; each section is a table.
pub fn set_option(file: &mut DocumentMut, key: &str, item: Item) {
    let (section, key) = split_key(key);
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
        let all: BTreeSet<_> = layout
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
    fn a_new_node_inherits_options_and_listeners_but_not_those_of_one_node() {
        let directory = tempfile::tempdir().unwrap();
        let settings = [("cluster.lease", "1s"), ("stream.advertised-port", "7"), ("node.zone", "a")];
        let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let first = Options { settings: &settings, ..options(Some(1), Some(0)) };
        Layout::open_or_create(directory.path(), &first).unwrap().enable_all_protocols(false).unwrap();
        Layout::open_or_create(directory.path(), &Options { witness: true, ..options(Some(2), None) }).unwrap();
        let grow = Options { http_port: None, ..options(Some(5), None) };
        let grown = Layout::open_or_create(directory.path(), &grow).unwrap();
        let new = &grown.nodes[4].config;
        assert_eq!((new.cluster.lease.to_string().as_str(), new.node.zone.as_str()), ("1s", "a"));
        assert!(new.kafka.auto_create_topics && !new.node.votes_only && new.stream.advertised_port.is_none());
        let uris: Vec<String> = grown.nodes.iter().flat_map(Node::uris).map(|(_, uri)| uri).collect();
        let ports: BTreeSet<_> = uris.iter().map(|uri| uri.trim_end_matches("/ws").rsplit(':').next()).collect();
        assert_eq!(ports.len(), 5 * grown.nodes[0].uris().len(), "{uris:?}");
        assert!(!std::fs::read_to_string(grown.nodes[4].config_file()).unwrap().contains("node-1"));
    }

    #[test]
    fn an_invalid_setting_leaves_no_node_behind() {
        let directory = tempfile::tempdir().unwrap();
        Layout::open_or_create(directory.path(), &options(Some(1), Some(0))).unwrap();
        let settings = [("cluster.lease".to_owned(), "soon".to_owned())];
        let grow = Options { settings: &settings, ..options(Some(3), Some(0)) };
        assert!(Layout::open_or_create(directory.path(), &grow).is_err());
        let layout = Layout::open(directory.path()).unwrap();
        assert_eq!((layout.nodes.len(), layout.unapplied(&grow).len()), (1, 1));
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
