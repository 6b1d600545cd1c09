//! Derives a new node's configuration from the existing nodes.

use std::net::SocketAddr;

use toml_edit::{DocumentMut, Item, TableLike};

use crate::ports::Ports;
use crate::{ClusterError, Node};

/// The options that describe one node, in any section. Listeners are inherited with other ports.
const OWN: [&str; 5] = ["votes-only", "advertise", "advertised-port", "advertised-tls-port", "also-listen"];
/// The files that nodes cannot share. A relative path is in the node's own directory, and is inherited.
const OWN_FILES: [(&str, &str); 2] = [("log", "file"), ("control", "socket")];

/// The configuration files of the nodes that serve clients, each with its node's number.
pub(crate) struct Template(Vec<(usize, DocumentMut)>);

/// The value of an option.
pub(crate) fn option<'a>(file: &'a DocumentMut, section: &str, key: &str) -> Option<&'a Item> {
    file.get(section)?.get(key)
}

fn address(file: &DocumentMut, section: &str, key: &str) -> Option<SocketAddr> {
    option(file, section, key)?.as_str()?.parse().ok()
}

/// Removes an option.
pub(crate) fn remove(file: &mut DocumentMut, section: &str, key: &str) {
    if let Some(table) = file.get_mut(section).and_then(Item::as_table_like_mut) {
        table.remove(key);
    }
}

impl Template {
    pub(crate) fn of(nodes: &[Node]) -> Result<Self, ClusterError> {
        let has_others = nodes.iter().any(|node| !node.config.node.votes_only);
        let nodes = nodes.iter().filter(|node| !(has_others && node.config.node.votes_only));
        nodes.map(|node| Ok((node.number, node.document()?))).collect::<Result<_, _>>().map(Self)
    }

    /// Records a new node, whose ports then count as part of the pattern.
    pub(crate) fn push(&mut self, number: usize, file: DocumentMut) {
        self.0.push((number, file));
    }

    /// The first node's options, without its own; empty for a new cluster.
    pub(crate) fn shared(&self) -> DocumentMut {
        let Some((_, first)) = self.0.first() else { return DocumentMut::new() };
        let mut file = first.clone();
        for (section, item) in first.iter() {
            OWN.iter().for_each(|key| remove(&mut file, section, key));
            // The comment at the top of the file names the first node.
            if let (true, Some(table)) = (item.is_table(), file[section].as_table_mut()) {
                table.decor_mut().clear();
            }
        }
        for (section, key) in OWN_FILES {
            let path = option(first, section, key).and_then(Item::as_str);
            if path.is_some_and(|path| path.starts_with('/') || path.starts_with("..")) {
                remove(&mut file, section, key);
            }
        }
        let zone = |file: &DocumentMut| option(file, "node", "zone").and_then(Item::as_str).map(str::to_owned);
        if self.0.iter().any(|(_, other)| zone(other) != zone(first)) {
            remove(&mut file, "node", "zone");
        }
        file
    }

    /// The section, key and address of each listener of the first node, except those between nodes.
    pub(crate) fn listeners(&self) -> Vec<(String, String, SocketAddr)> {
        let Some((_, first)) = self.0.first() else { return Vec::new() };
        let sections = first.iter().filter(|(section, _)| !["peer", "membership"].contains(section));
        let keys = sections.flat_map(|(section, item)| {
            item.as_table_like().into_iter().flat_map(TableLike::iter).map(move |(key, _)| (section, key))
        });
        let keys = keys.filter(|(_, key)| key.ends_with("listen"));
        keys.filter_map(|(section, key)| Some((section.to_owned(), key.to_owned(), address(first, section, key)?)))
            .collect()
    }

    /// The port that continues the sequence of a listener's ports for the node `number`, if there is a sequence and
    /// that port is free.
    pub(crate) fn next_port(&self, (section, key): (&str, &str), number: usize, ports: &mut Ports) -> Option<u16> {
        let mut candidates = self.0.iter().take(2).filter_map(|(other, file)| {
            address(file, section, key)?.port().checked_add(u16::try_from(number.checked_sub(*other)?).ok()?)
        });
        let port = candidates.next().filter(|port| candidates.all(|other| other == *port))?;
        ports.take(port).map(|address| address.port())
    }
}
