//! An MQTT client's ID as a variable of topic permissions.

use parking_lot::Mutex;
use warren_catalog::{Pattern, TopicPermissions, Verb};

const VARIABLE: &str = "{client_id}";

/// A client ID, with the patterns in which it was last expanded.
#[derive(Debug)]
pub struct ClientId {
    id: Box<str>,
    /// For writing and for reading.
    expanded: Mutex<[Option<Box<Expanded>>; 2]>,
}

#[derive(Debug)]
struct Expanded {
    source: String,
    pattern: Pattern,
}

impl PartialEq for ClientId {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Eq for ClientId {}

impl ClientId {
    pub(crate) fn new(id: &str) -> Self {
        Self { id: id.into(), expanded: Mutex::default() }
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.id
    }

    /// Whether the permissions allow this client the routing key. A pattern with the variable allows nothing to a client
    /// whose ID contains a wildcard, because that client could subscribe to the topics of all others.
    pub(crate) fn is_allowed(&self, permissions: &TopicPermissions, verb: Verb, routing_key: &str) -> bool {
        let index = usize::from(verb == Verb::Read);
        let source = permissions.expanded()[index].source();
        if verb == Verb::Configure || !source.contains(VARIABLE) {
            return permissions.allow(verb, routing_key);
        }
        if self.id.contains(['#', '*', '+']) {
            return false;
        }
        let cached = &mut self.expanded.lock()[index];
        cached.take_if(|cached| cached.source != source);
        let expand = || Pattern::new(source.replace(VARIABLE, &Pattern::escape(&self.id)));
        cached
            .get_or_insert_with(|| Box::new(Expanded { source: source.to_owned(), pattern: expand() }))
            .pattern
            .allows(routing_key)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_id_matches_literally_and_never_as_a_wildcard() {
        let own = TopicPermissions::new("u", "/", r"^{username}\.{client_id}\.", r"^(all|{client_id}\..*)$").unwrap();
        let client = ClientId::new("a|b");
        assert!(client.is_allowed(&own, Verb::Write, "u.a|b.t") && client.is_allowed(&own, Verb::Read, "a|b.#"));
        assert!(!client.is_allowed(&own, Verb::Write, "u.a") && !client.is_allowed(&own, Verb::Read, "b.t"));
        assert!(!ClientId::new("*").is_allowed(&own, Verb::Read, "*.t"));

        let changed = TopicPermissions::new("u", "/", "^{client_id}$", "^x$").unwrap();
        assert!(
            client.is_allowed(&changed, Verb::Write, "a|b") && !client.is_allowed(&changed, Verb::Write, "u.a|b.t")
        );
        assert!(ClientId::new("*").is_allowed(&changed, Verb::Read, "x"));
    }
}
