//! Scopes such as `read:shop/orders-*`: what a token lets its user do.

use std::borrow::Cow;

use warren_amqp::uri::percent_decode;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The permission that a scope grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Permission {
    /// Create and delete.
    Configure,
    /// Publish to, bind to.
    Write,
    /// Consume, get, purge, bind from.
    Read,
}

/// `PERMISSION:VHOST/NAME` or `PERMISSION:VHOST/NAME/ROUTING-KEY`, each of the three a pattern.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    permission: Permission,
    vhost: Pattern,
    name: Pattern,
    /// For topic exchanges.
    routing_key: Option<Pattern>,
}

/// The texts between the wildcards (`*`) of a pattern. A text may have parts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Pattern(Vec<Vec<Part>>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Part {
    Text(String),
    /// The virtual host being accessed.
    Vhost,
}

impl Scope {
    /// Reads a scope without its prefix; `None` if it is of another kind. `{vhost}` stands for the
    /// virtual host, and the name of any claim in such brackets for the claim's text.
    pub(crate) fn read(text: &str, claims: &Map<String, Value>) -> Option<Self> {
        let (permission, resource) = text.split_once(':')?;
        let permission = match permission {
            "configure" => Permission::Configure,
            "write" => Permission::Write,
            "read" => Permission::Read,
            _ => return None,
        };
        let mut patterns = resource.split('/').map(|pattern| Pattern::read(pattern, claims));
        let vhost = patterns.next()??;
        let name = patterns.next()??;
        let routing_key = match patterns.next() {
            Some(pattern) => Some(pattern?),
            None => None,
        };
        patterns.next().is_none().then_some(Self { permission, vhost, name, routing_key })
    }

    pub(crate) fn enters(&self, vhost: &str) -> bool {
        self.vhost.matches(vhost, vhost)
    }

    pub(crate) fn allows(&self, permission: Permission, vhost: &str, name: &str) -> bool {
        self.permission == permission && self.enters(vhost) && self.name.matches(vhost, name)
    }

    pub(crate) fn allows_key(&self, permission: Permission, vhost: &str, exchange: &str, routing_key: &str) -> bool {
        self.allows(permission, vhost, exchange)
            && self.routing_key.as_ref().is_some_and(|pattern| pattern.matches(vhost, routing_key))
    }
}

impl Pattern {
    fn read(text: &str, claims: &Map<String, Value>) -> Option<Self> {
        text.split('*').map(|text| parts(text, claims)).collect::<Option<_>>().map(Self)
    }

    fn matches(&self, vhost: &str, found: &str) -> bool {
        let between: Vec<Cow<'_, str>> = self.0.iter().map(|parts| joined(parts, vhost)).collect();
        let [first, middle @ .., last] = between.as_slice() else {
            return between.first().is_some_and(|only| only == found);
        };
        let Some(mut rest) = found.strip_prefix(&**first) else { return false };
        for text in middle {
            let Some((_, after)) = rest.split_once(&**text) else { return false };
            rest = after;
        }
        rest.ends_with(&**last)
    }
}

fn joined<'a>(parts: &'a [Part], vhost: &str) -> Cow<'a, str> {
    match parts {
        [] => Cow::Borrowed(""),
        [Part::Text(text)] => Cow::Borrowed(text),
        parts => parts
            .iter()
            .fold(String::new(), |joined, part| match part {
                Part::Text(text) => joined + text,
                Part::Vhost => joined + vhost,
            })
            .into(),
    }
}

/// The parts of a text without wildcards; `None` if it names a claim that the token does not have, or
/// is malformed.
fn parts(text: &str, claims: &Map<String, Value>) -> Option<Vec<Part>> {
    let mut parts = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('{') {
        let (variable, after) = after.split_once('}')?;
        parts.push(Part::Text(percent_decode(before)?));
        parts.push(match variable {
            "vhost" => Part::Vhost,
            // A claim is matched literally, even if it contains wildcards.
            claim => Part::Text(claims.get(claim)?.as_str()?.to_owned()),
        });
        rest = after;
    }
    parts.push(Part::Text(percent_decode(rest)?));
    Some(parts)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn scope(text: &str) -> Option<Scope> {
        let claims = json!({"sub": "a*/b", "number": 5});
        Scope::read(text, claims.as_object().unwrap())
    }

    fn matches(pattern: &str, found: &str) -> bool {
        scope(&format!("read:*/{pattern}")).unwrap().allows(Permission::Read, "v", found)
    }

    #[test]
    fn patterns_match_as_in_rabbitmq() {
        for (pattern, right, wrong) in [
            ("*", &["", "a", "a/b", "*"][..], &[][..]),
            ("foo", &["foo"], &["", "fo", "food", "a foo"]),
            ("foo*", &["foo", "food"], &["a foo", "fo"]),
            ("*foo", &["foo", "a foo"], &["food"]),
            ("foo*bar", &["foobar", "foo and bar"], &["fobar", "foobars", "foba"]),
            ("a*b*c", &["abc", "a1b2c", "abbcc"], &["ac", "acb", "a1b2c3"]),
            ("*a*", &["a", "bab"], &["b", ""]),
            ("aa*aa", &["aaaa", "aaaaa"], &["aaa", "aa"]),
            ("%2Fa%2a", &["/a*"], &["/ab", "%2Fa%2a"]),
            ("{sub}", &["a*/b"], &["a1/b", "{sub}"]),
            ("x-{vhost}-*", &["x-v-", "x-v-1"], &["x-w-1"]),
        ] {
            for found in right {
                assert!(matches(pattern, found), "{pattern} {found}");
            }
            for found in wrong {
                assert!(!matches(pattern, found), "{pattern} {found}");
            }
        }
    }

    #[test]
    fn a_scope_has_a_permission_a_virtual_host_a_name_and_perhaps_a_routing_key() {
        let plain = scope("write:%2F/x*").unwrap();
        assert!(plain.enters("/") && !plain.enters("v"));
        assert!(plain.allows(Permission::Write, "/", "x1") && !plain.allows(Permission::Read, "/", "x1"));
        assert!(!plain.allows(Permission::Write, "v", "x1") && !plain.allows(Permission::Write, "/", "y"));
        assert!(!plain.allows_key(Permission::Write, "/", "x1", "a"), "as in RabbitMQ, keys have to be named");
        let topics = scope("write:*/x/a.*").unwrap();
        assert!(topics.allows(Permission::Write, "v", "x"));
        assert!(
            topics.allows_key(Permission::Write, "v", "x", "a.b")
                && !topics.allows_key(Permission::Write, "v", "x", "b")
        );
        for other in [
            "",
            "read",
            "read:",
            "read:*",
            "read:a/b/c/d",
            "tag:administrator",
            "openid",
            "read:*/%zz",
            "read:*/%2",
            "read:*/{nobody}",
            "read:*/{number}",
            "read:*/{vhost",
        ] {
            assert_eq!(scope(other), None, "{other}");
        }
    }

    proptest! {
        #[test]
        fn a_pattern_made_of_a_name_matches_it(parts in proptest::collection::vec("[ab]{0,3}", 1..4), between in "[abc]{0,3}") {
            prop_assert!(matches(&parts.join("*"), &parts.join(&between)));
        }

        #[test]
        fn arbitrary_scopes_do_not_panic(text in "(read|write):[a*/%{}2F]{0,12}", found in ".{0,8}") {
            if let Some(scope) = scope(&text) {
                let _ = scope.allows_key(Permission::Read, &found, &found, &found);
            }
        }
    }
}
