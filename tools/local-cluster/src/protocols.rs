//! The listeners of a local cluster's optional protocols.

use std::net::SocketAddr;

use toml_edit::{Item, Value, value};
use warren_config::{Config, UserConfig};

use super::layout::{Layout, Node, set_option};
use super::ports::Ports;
use super::{ClusterError, process};

/// A protocol that is off unless its section has `listen`.
pub(super) struct Protocol {
    section: &'static str,
    scheme: &'static str,
    default_port: u16,
    /// The path in its URIs.
    path: fn(&Config) -> &str,
    pub(super) listen: Listen,
    /// Whether its URIs carry a login.
    has_login: bool,
    /// Further options, as TOML values, so that its usual tools work without configuration.
    options: &'static [(&'static str, &'static str)],
}

type Listen = fn(&Config) -> Option<SocketAddr>;

impl Protocol {
    const fn tcp(section: &'static str, scheme: &'static str, default_port: u16, listen: Listen) -> Self {
        Self { section, scheme, default_port, path: |_| "", listen, has_login: true, options: &[] }
    }

    const fn websocket(section: &'static str, default_port: u16, listen: Listen, path: fn(&Config) -> &str) -> Self {
        Self { path, has_login: false, ..Self::tcp(section, "ws", default_port, listen) }
    }
}

pub(super) const PROTOCOLS: [Protocol; 7] = [
    Protocol {
        has_login: false,
        options: &[
            ("auto-create-topics", "true"),
            ("mechanisms", r#"["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "EXTERNAL", "ANONYMOUS"]"#),
        ],
        ..Protocol::tcp("kafka", "kafka", 9092, |config| config.kafka.listen)
    },
    Protocol::tcp("stream", "rabbitmq-stream", 5552, |config| config.stream.listen),
    Protocol::tcp("stomp", "stomp", 61613, |config| config.stomp.listen),
    // RabbitMQ's port, 15674, is the HTTP port of the third node.
    Protocol::websocket("web-stomp", 15684, |config| config.web_stomp.listen, |config| &config.web_stomp.path),
    Protocol::websocket("web-amqp", 15694, |config| config.web_amqp.listen, |config| &config.web_amqp.path),
    Protocol::tcp("mqtt", "mqtt", 1883, |config| config.mqtt.listen),
    Protocol::websocket("web-mqtt", 15704, |config| config.web_mqtt.listen, |config| &config.web_mqtt.path),
];

impl Node {
    /// The node's listeners, each as its configuration section and a URI. A password other than the default is omitted.
    #[must_use]
    pub fn uris(&self) -> Vec<(&'static str, String)> {
        let users = &self.config.users;
        let is_default = users.default_password == UserConfig::default().default_password;
        let password = if is_default { format!(":{}", users.default_password.expose()) } else { String::new() };
        let login = format!("{}{password}@", users.default_user);
        let optional = PROTOCOLS.iter().filter_map(|protocol| {
            let listen = (protocol.listen)(&self.config)?;
            let login = if protocol.has_login { &login } else { "" };
            Some((protocol.section, format!("{}://{login}{listen}{}", protocol.scheme, (protocol.path)(&self.config))))
        });
        let amqp = format!("amqp://{login}{}", self.config.amqp.listen);
        [("amqp", amqp), ("http", self.url())].into_iter().chain(optional).collect()
    }
}

impl Layout {
    /// Adds a listener for each protocol that a node lacks. With `default_ports`, the first node gets the protocol's
    /// usual port and the other nodes the following ones, where these are free. Existing options stay.
    ///
    /// # Errors
    /// A node that lacks a listener is running, no port is free, or a file cannot be written.
    pub fn enable_all_protocols(&mut self, default_ports: bool) -> Result<(), ClusterError> {
        let missing =
            |node: &Node| PROTOCOLS.iter().filter(|it| (it.listen)(&node.config).is_none()).collect::<Vec<_>>();
        if let Some(node) = self.nodes.iter().find(|node| !missing(node).is_empty() && process::running(node).is_some())
        {
            return Err(ClusterError::RunningWithoutProtocols(node.name.clone()));
        }
        let mut ports = Ports::new(self.nodes.iter().chain(&self.removed))?;
        for node in self.nodes.iter_mut().filter(|node| !missing(node).is_empty()) {
            let path = node.config_file();
            let mut file = node.document()?;
            let offset = u16::try_from(node.number - 1).ok().filter(|_| default_ports);
            for Protocol { section, default_port, options, .. } in missing(node) {
                let usual = offset.and_then(|offset| ports.take(default_port.checked_add(offset)?));
                let listen = usual.map_or_else(|| ports.free(), Ok)?;
                set_option(&mut file, &format!("{section}.listen"), value(listen.to_string()));
                for (key, text) in *options {
                    if let (None, Ok(parsed)) = (file[section].get(key), text.parse::<Value>()) {
                        set_option(&mut file, &format!("{section}.{key}"), Item::Value(parsed));
                    }
                }
            }
            std::fs::write(&path, file.to_string()).map_err(ClusterError::file("write", &path))?;
            *node = Node::read(&self.directory, node.number)?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::Options;

    #[test]
    fn existing_nodes_get_the_listeners_that_they_lack_and_keep_their_options() {
        let directory = tempfile::tempdir().unwrap();
        let settings = &[("kafka.auto-create-topics".to_owned(), "false".to_owned())];
        let options =
            Options { nodes: None, amqp_port: Some(0), http_port: Some(0), policy: None, settings, witness: false };
        let mut layout = Layout::open_or_create(directory.path(), &options).unwrap();
        let uris = |layout: &Layout| layout.nodes.iter().flat_map(Node::uris).map(|(_, uri)| uri).collect::<Vec<_>>();
        assert_eq!(uris(&layout).len(), 6);
        layout.enable_all_protocols(false).unwrap();
        let all = uris(&layout);
        assert!(all[2].starts_with("kafka://127.0.0.1:") && all[3].starts_with("rabbitmq-stream://guest:guest@"));
        assert!(all[4].starts_with("stomp://guest:guest@") && all[5].starts_with("ws://") && all[5].ends_with("/ws"));
        let ports: BTreeSet<_> = all.iter().map(|uri| uri.trim_end_matches("/ws").rsplit(':').next()).collect();
        assert_eq!(ports.len(), 3 * (2 + PROTOCOLS.len()), "{all:?}");
        let kafka = &layout.nodes[2].config.kafka;
        assert_eq!((kafka.auto_create_topics, kafka.mechanisms.len()), (false, 5));

        let mut reopened = Layout::open(directory.path()).unwrap();
        reopened.enable_all_protocols(true).unwrap();
        assert_eq!(uris(&reopened), all);
    }
}
