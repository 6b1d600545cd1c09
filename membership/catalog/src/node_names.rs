//! Node names as users write them, with or without RabbitMQ's prefix `rabbit@`.

use crate::{Capability, Node, State};

/// Resolves a node name from a user or a tool. Tools for RabbitMQ add `rabbit@` to a host's name, so `rabbit@NAME` and
/// `NAME` are equivalent unless the cluster has both.
pub fn resolve_node<'a>(names: impl IntoIterator<Item = &'a str>, given: &str) -> Option<&'a str> {
    fn bare(name: &str) -> &str {
        name.strip_prefix("rabbit@").unwrap_or(name)
    }
    names.into_iter().filter(|name| bare(name) == bare(given)).max_by_key(|name| *name == given)
}

/// Resolves an entry of a policy's node list. If the list has both forms of a name, only the exact one counts, so that
/// no node is listed twice.
pub fn resolve_listed<'a>(names: impl IntoIterator<Item = &'a str>, list: &[String], entry: &str) -> Option<&'a str> {
    resolve_node(names, entry).filter(|name| *name == entry || !list.iter().any(|other| other == name))
}

impl State {
    /// The node that an entry of a policy's node list refers to.
    #[must_use]
    pub fn listed_node(&self, list: &[String], entry: &str) -> Option<&Node> {
        let resolved = || self.node_named(resolve_listed(self.nodes().map(|node| node.name.as_str()), list, entry)?);
        self.node_named(entry).or_else(|| self.supports(Capability::ShortNodeNames).then(resolved).flatten())
    }

    /// The existing nodes of a policy's node list, in its order.
    pub fn listed_nodes<'a>(&'a self, list: &'a [String]) -> impl Iterator<Item = &'a Node> {
        list.iter().filter_map(|entry| self.listed_node(list, entry))
    }

    /// Whether a policy's node list contains this node.
    #[must_use]
    pub fn is_listed(&self, list: &[String], node: &Node) -> bool {
        self.listed_nodes(list).any(|listed| listed.id() == node.id())
    }
}

#[cfg(test)]
mod tests {
    use super::resolve_node;

    #[test]
    fn the_prefix_is_optional_and_an_exact_name_wins() {
        let names = ["a", "rabbit@b", "c", "rabbit@c", "hare@d"];
        for (given, expected) in [
            ("rabbit@a", Some("a")),
            ("b", Some("rabbit@b")),
            ("c", Some("c")),
            ("rabbit@c", Some("rabbit@c")),
            ("hare@a", None),
            ("d", None),
            ("rabbit@", None),
        ] {
            assert_eq!(resolve_node(names, given), expected, "{given}");
        }
    }
}
