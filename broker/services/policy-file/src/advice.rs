//! Warnings about policies that are valid, but may not do what was intended.

use warren_amqp::uri::Uri;
use warren_catalog::{State, VOTES_ONLY};
use warren_policy::{Link, MinInSync, Mode, Policy, QueueType, Replicas};
use warren_types::Durability;
use warren_types::plural;

/// The nodes of the cluster that policies are checked against.
#[derive(Clone, Debug)]
pub struct Nodes {
    names: Vec<String>,
    /// The number of nodes that are not witnesses.
    storing: usize,
}

impl Nodes {
    /// Collects nodes from their names and zones.
    pub fn new<'a>(nodes: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let (names, zones): (Vec<&str>, Vec<&str>) = nodes.into_iter().unzip();
        let storing = zones.into_iter().filter(|zone| *zone != VOTES_ONLY).count();
        Self { names: names.into_iter().map(str::to_owned).collect(), storing }
    }

    /// The nodes of a catalog.
    #[must_use]
    pub fn of(catalog: &State) -> Self {
        Self::new(catalog.nodes().map(|node| (node.name.as_str(), node.addresses.zone.as_str())))
    }

    /// Warns of policies that name unknown nodes, or need more nodes than there are.
    #[must_use]
    pub fn warnings(&self, policies: &[Policy]) -> Vec<String> {
        let mut warnings = unknown_node_warnings(policies, &self.names.iter().map(String::as_str).collect::<Vec<_>>());
        warnings.extend(policies.iter().filter_map(|policy| self.shortage(policy)));
        warnings
    }

    /// Explains why these nodes can never satisfy a policy's `min-in-sync`.
    #[must_use]
    pub fn shortage(&self, policy: &Policy) -> Option<String> {
        let minimum = match policy.mode.as_ref()? {
            Mode::Mirror(mirror) => mirror.min_in_sync,
            Mode::PrimaryBackup(settings) => settings.min_in_sync,
        };
        // Other nodes substitute for listed ones that do not exist, so only the size of the cluster matters.
        let MinInSync::Count(minimum) = minimum else { return None };
        let usable = self.storing;
        (minimum as usize > usable).then(|| {
            format!(
                "policy {:?}: min-in-sync is {minimum}, but the cluster has only {} for its queues, so new queues \
                 confirm no publish, and existing ones stay below that minimum; add nodes, or lower min-in-sync",
                policy.name,
                plural(usable, "node")
            )
        })
    }
}

/// Warns of valid policies whose consequences an operator may not expect. `nodes` is `None` if no cluster is at hand.
#[must_use]
pub fn warnings(policies: &[Policy], nodes: Option<&Nodes>) -> Vec<String> {
    let mut warnings = shadowed(policies);
    warnings.extend(nodes.into_iter().flat_map(|nodes| nodes.warnings(policies)));
    for policy in policies {
        warnings.extend(password_warnings(policy));
        let (replicas, minimum, durability) = match &policy.mode {
            Some(Mode::Mirror(mirror)) => match &mirror.replicas {
                Replicas::Nodes(names) => (names.len(), mirror.min_in_sync, mirror.durability),
                Replicas::Count(count) => (*count as usize, mirror.min_in_sync, mirror.durability),
                Replicas::All => continue,
            },
            Some(Mode::PrimaryBackup(settings)) => (settings.nodes.len(), settings.min_in_sync, settings.durability),
            None => continue,
        };
        let name = &policy.name;
        if durability == Durability::Memory && minimum.of(replicas) == 1 {
            warnings.push(format!(
                "policy {name:?}: durability = \"memory\" with min-in-sync 1: while only one node is in \
                 sync, confirmed messages can be lost if it crashes"
            ));
        }
        match (replicas, minimum.of(replicas)) {
            (1, _) => warnings.push(format!(
                "policy {name:?}: one replica, so its queues are unavailable while that node is down, and \
                 are lost if its disk fails"
            )),
            (2, minimum) => {
                // Two replicas are enough if a third node keeps the catalog's majority (§6.9).
                if nodes.is_none_or(|nodes| nodes.names.len() < 3) {
                    let advice = if nodes.is_some() { "Add" } else { "If the cluster has only two nodes, add" };
                    warnings.push(format!(
                        "policy {name:?}: two replicas. A two-node cluster cannot tolerate a node failure: the \
                         remaining node is not a catalog majority, so the queues are unavailable until both \
                         nodes are up. {advice} a third node, which can be a witness without queues"
                    ));
                }
                if minimum == 2 {
                    warnings.push(format!(
                        "policy {name:?}: min-in-sync is 2 of 2 replicas, so nothing is confirmed while one \
                         is down; with min-in-sync = 1, publishing continues on one disk"
                    ));
                }
            }
            (_, minimum) if minimum as usize == replicas => warnings.push(format!(
                "policy {name:?}: min-in-sync is all {replicas} replicas, so nothing is confirmed while one is down"
            )),
            _ => {}
        }
    }
    warnings
}

/// Warns of passwords in the URIs of sites, because the catalog stores them with the file's
/// policies.
fn password_warnings(policy: &Policy) -> Vec<String> {
    let Some(Link::Sites(sites)) = &policy.link else { return Vec::new() };
    let own = |uri: &String| uri.parse::<Uri>().is_ok_and(|uri| uri.password != "guest");
    let open = sites.sites.iter().filter(|site| site.credentials.is_none() && site.uris.iter().any(own));
    open.map(|site| {
        format!(
            "policy {:?}: the URI of site {:?} contains a password; use `credentials-file` or \
             `credentials-env` to keep it out of the policy",
            policy.name, site.name
        )
    })
    .collect()
}

/// Warns of policies that name nodes which are not among `nodes`.
fn unknown_node_warnings(policies: &[Policy], nodes: &[&str]) -> Vec<String> {
    let mut warnings = Vec::new();
    for policy in policies {
        let names = match &policy.mode {
            Some(Mode::Mirror(mirror)) => match &mirror.replicas {
                Replicas::Nodes(names) => names,
                Replicas::Count(_) | Replicas::All => continue,
            },
            Some(Mode::PrimaryBackup(settings)) => &settings.nodes,
            None => continue,
        };
        let is_unknown = |name: &&str| warren_catalog::resolve_listed(nodes.iter().copied(), names, name).is_none();
        let unknown: Vec<&str> = names.iter().map(String::as_str).filter(is_unknown).collect();
        if unknown.is_empty() {
            continue;
        }
        warnings.push(format!(
            "policy {:?}: the cluster has no node {}, so other nodes substitute if there are enough; the nodes are {}",
            policy.name,
            unknown.join(", "),
            nodes.join(", ")
        ));
    }
    warnings
}

/// Warns of policies that are never in effect, because another one that takes precedence matches all
/// their names.
fn shadowed(policies: &[Policy]) -> Vec<String> {
    let mut warnings = Vec::new();
    let literal_prefixes = literal_prefixes(policies);
    for (nth, policy) in policies.iter().enumerate() {
        let others = policies.iter().enumerate().filter(|(other, _)| *other != nth);
        let others = others
            .filter(|(other, _)| !are_disjoint(&literal_prefixes[*other], &literal_prefixes[nth]))
            .map(|(_, other)| other);
        let same = others.filter(|other| (&other.vhost, other.operator) == (&policy.vhost, policy.operator));
        let mut first = same.filter(|other| other.beats(policy) && includes(other, policy));
        let Some(other) = first.find(|other| covers(&other.pattern, &policy.pattern)) else { continue };
        let why = if other.priority == policy.priority {
            format!("has the same priority, {}, and comes first by name", policy.priority)
        } else {
            format!("has priority {} against {}", other.priority, policy.priority)
        };
        warnings.push(format!(
            "policy {:?} never applies: {:?} matches all the same names and {why}; raise its priority",
            policy.name, other.name
        ));
    }
    warnings
}

/// Notes on policies of the same priority that may match the same queues or exchanges, so that only
/// the order of their names decides.
#[must_use]
pub fn ties(policies: &[Policy]) -> Vec<String> {
    let mut notes = Vec::new();
    let literal_prefixes = literal_prefixes(policies);
    for (nth, policy) in policies.iter().enumerate() {
        let others =
            policies.iter().zip(&literal_prefixes).filter(|(_, other)| !are_disjoint(other, &literal_prefixes[nth]));
        let is_tied = |other: &&Policy| {
            (&other.vhost, other.operator, other.priority) == (&policy.vhost, policy.operator, policy.priority)
                && other.beats(policy)
                && scopes_overlap(other, policy)
                && !covers(&other.pattern, &policy.pattern)
        };
        let first: Vec<String> =
            others.map(|(other, _)| other).filter(is_tied).map(|other| format!("{:?}", other.name)).collect();
        if !first.is_empty() {
            notes.push(format!(
                "policy {:?} does not apply to names that {} also matches: the priority is the same, and the \
                 first by name wins",
                policy.name,
                first.join(" or ")
            ));
        }
    }
    notes
}

/// Whether both apply to exchanges, or to the same type of queue.
fn scopes_overlap(one: &Policy, other: &Policy) -> bool {
    one.apply_to.includes_exchanges() && other.apply_to.includes_exchanges()
        || QueueType::ALL.into_iter().any(|queue| one.applies_to(queue) && other.applies_to(queue))
}

/// For each policy, the literal prefix of all names that it matches, where that is easy to tell. `None` stands for any
/// character. The prefix ends with a line break if the name ends there.
fn literal_prefixes(policies: &[Policy]) -> Vec<Vec<Option<char>>> {
    let beginning = |policy: &Policy| {
        let rest = policy.pattern.strip_prefix('^').filter(|rest| !rest.contains('|')).unwrap_or_default();
        let mut rest = rest.chars();
        let mut prefix = Vec::new();
        while let Some(next) = rest.next() {
            match next {
                '.' => prefix.push(None),
                '$' => prefix.push(Some('\n')),
                '\\' if rest.as_str().starts_with('.') => prefix.push(rest.next()),
                _ if next.is_alphanumeric() || "-_:/@".contains(next) => prefix.push(Some(next)),
                // The character before a quantifier may be absent.
                '*' | '?' | '{' => {
                    prefix.pop();
                    break;
                }
                _ => break,
            }
        }
        prefix
    };
    policies.iter().map(beginning).collect()
}

/// Whether two patterns certainly have no name in common, because the prefixes of their names
/// differ.
fn are_disjoint(one: &[Option<char>], other: &[Option<char>]) -> bool {
    one.iter().zip(other).any(|pair| matches!(pair, (Some(one), Some(other)) if one != other))
}

/// Whether `all` applies to everything that `some` applies to.
fn includes(all: &Policy, some: &Policy) -> bool {
    (all.apply_to.includes_exchanges() || !some.apply_to.includes_exchanges())
        && QueueType::ALL.into_iter().all(|queue| all.applies_to(queue) || !some.applies_to(queue))
}

/// Whether a pattern certainly matches every name that the other one matches: it matches
/// everything, is the same, or is a literal prefix of the other one.
fn covers(pattern: &str, other: &str) -> bool {
    let open = pattern.strip_suffix('$').filter(|open| open.ends_with(".*")).unwrap_or(pattern);
    let open = open.strip_suffix(".*").unwrap_or(open);
    if open.is_empty() || open == "^" || pattern == other {
        return true;
    }
    let (Some(beginning), Some(rest)) = (open.strip_prefix('^'), other.strip_prefix('^')) else { return false };
    let is_plain = !beginning.replace("\\.", "").contains(|c: char| !c.is_alphanumeric() && !"-_:/@ ".contains(c));
    let extends_prefix = rest.strip_prefix(beginning).is_some_and(|rest| !rest.starts_with(['*', '?', '{', '+', '|']));
    // An alternative in the other pattern may have another prefix.
    is_plain && extends_prefix && !other.contains('|')
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::file::tests::VALID;
    use crate::{parse, read};

    fn policies(text: &str) -> Vec<Policy> {
        parse(Path::new("p.toml"), text.to_owned()).unwrap().policies
    }

    #[test]
    fn the_sample_files_are_valid_without_warnings() {
        for sample in ["policy.toml", "remote.toml", "sites.toml", "sites-queues.toml"] {
            let sample = Path::new("../../../deploy").join(sample);
            let policies = read(&sample).unwrap().policies;
            assert!(!policies.is_empty());
            assert_eq!(warnings(&policies, None), Vec::<String>::new());
        }
    }

    #[test]
    fn two_voters_cause_a_warning() {
        let policies = policies(VALID);
        let warnings = warnings(&policies, None);
        assert_eq!(warnings.len(), 1);
        assert!(warnings[0].contains("not a catalog majority"), "{warnings:?}");
    }

    #[test]
    fn advice_fits_the_nodes_of_the_cluster() {
        let on = |nodes: &[(&str, &str)]| warnings(&policies(VALID), Some(&Nodes::new(nodes.iter().copied())));
        assert_eq!(on(&[("a", ""), ("b", ""), ("c", VOTES_ONLY)]), Vec::<String>::new());
        assert!(on(&[("a", ""), ("b", "")])[0].contains("Add a third node"));
        let short = on(&[("a", ""), ("b", VOTES_ONLY), ("c", VOTES_ONLY)]);
        assert!(short[0].contains("min-in-sync is 2, but the cluster has only 1 node"), "{short:?}");
    }

    #[test]
    fn a_single_copy_in_memory_causes_a_warning() {
        let text = VALID.replace("min-in-sync = 2", "min-in-sync = 1, durability = \"memory\"");
        let warnings = warnings(&policies(&text), None);
        assert!(warnings[0].contains("lost if it crashes"), "{warnings:?}");
    }

    #[test]
    fn unknown_nodes_cause_a_warning() {
        let named = policies(VALID);
        assert!(unknown_node_warnings(&named, &["a", "b", "c"]).is_empty());
        assert!(unknown_node_warnings(&named, &["rabbit@a", "rabbit@b"]).is_empty());
        let warnings = unknown_node_warnings(&named, &["a", "c"]);
        assert!(warnings[0].contains("no node b, so other nodes substitute"), "{warnings:?}");
        let warnings = unknown_node_warnings(&named, &["c"]);
        assert!(warnings[0].contains("no node a, b, so other nodes substitute"), "{warnings:?}");
    }

    #[test]
    fn a_shadowed_policy_is_reported_with_the_winner() {
        let policy = |name: &str, pattern: &str, more: &str| {
            format!("[[policy]]\nname = {name:?}\npattern = {pattern:?}\nlimits = {{ max-length = 1 }}\n{more}\n")
        };
        let shadowed = |one: String, other: String| shadowed(&policies(&format!("{one}{other}")));
        let default = || policy("default", ".*", "");
        let warnings = shadowed(default(), policy("shop", "^shop", ""));
        assert!(warnings[0].starts_with("policy \"shop\" never applies: \"default\" matches all"), "{warnings:?}");
        assert!(shadowed(default(), policy("shop", "^shop", "priority = 1")).is_empty());
        assert!(shadowed(default(), policy("a", "^shop", "")).is_empty());
        assert!(shadowed(default(), policy("shop", "^shop", "vhost = \"v\"")).is_empty());
        assert!(shadowed(policy("d", "", "apply-to = \"streams\""), policy("q", "", "")).is_empty());
        assert_eq!(shadowed(policy("a", "^shop", ""), policy("b", "^shop\\.", "")).len(), 1);
    }

    #[test]
    fn overlapping_policies_of_equal_priority_are_reported() {
        let policy = |name: &str, pattern: &str| {
            format!("[[policy]]\nname = {name:?}\npattern = {pattern:?}\nlimits = {{ max-length = 1 }}\n")
        };
        let tied = |one: &str, other: &str| ties(&policies(&format!("{}{}", policy("a", one), policy("b", other))));
        assert!(tied("^shop", "eu$")[0].starts_with("policy \"b\" does not apply to names that \"a\" also matches"));
        assert_eq!((tied("^shop", "").len(), tied("^shop", "^bank").len(), tied("", "^shop").len()), (1, 0, 0));
        assert_eq!((tied("^shop?", "^sho").len(), tied("^a.c", "^ab").len()), (1, 1));
        for (one, other) in [("^shop$", "^shop1$"), ("^f.one", "^f.two"), ("^f\\.one", "^f-")] {
            assert_eq!(tied(one, other), [""; 0], "{one} {other}");
        }
    }

    #[test]
    fn pattern_coverage_is_conservative() {
        for (all, some) in
            [("", "x"), ("^.*$", "a|b"), ("^a", "^ab"), ("^a.*", "^ab$"), ("^a\\.", "^a\\.b"), ("a+", "a+")]
        {
            assert!(covers(all, some), "{all} {some}");
        }
        for (all, some) in [("^a", "^a*"), ("^a", "^ab|b"), ("a$", "^ba$"), ("^a+", "^a+b"), ("^a$", "^ab"), ("x", "")]
        {
            assert!(!covers(all, some), "{all} {some}");
        }
    }
}
