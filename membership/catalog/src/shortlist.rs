//! Indexes policies by the literal prefix of their patterns. With thousands of policies, such as one per tenant, only a
//! few must be tried for a queue, and only those are ever compiled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use regex_syntax::hir::Look;
use regex_syntax::hir::literal::Extractor;
use warren_policy::looks_around;

/// Built lazily from the policies. It is derived data, so all shortlists compare equal.
#[derive(Clone, Debug, Default)]
pub(super) struct Shortlist(OnceLock<BTreeMap<String, PrefixIndex>>);

/// The policies of a vhost by literal prefix. A policy is identified by its position in the ranking.
#[derive(Clone, Debug, Default)]
struct PrefixIndex {
    positions: BTreeMap<Vec<u8>, Vec<usize>>,
    /// The distinct lengths of the prefixes.
    lengths: BTreeSet<usize>,
}

impl Shortlist {
    /// Returns the positions of the policies that may match the name, in ascending order.
    /// `policies` has the vhost and the pattern of every policy. It must be the same in every call.
    pub(super) fn of<'a>(
        &self,
        vhost: &str,
        name: &str,
        policies: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Vec<usize> {
        let vhosts = self.0.get_or_init(|| {
            let mut vhosts: BTreeMap<String, PrefixIndex> = BTreeMap::new();
            for (position, (vhost, pattern)) in policies.enumerate() {
                let of_vhost = vhosts.entry(vhost.to_owned()).or_default();
                let prefix = literal_prefix(pattern);
                of_vhost.lengths.insert(prefix.len());
                of_vhost.positions.entry(prefix).or_default().push(position);
            }
            vhosts
        });
        let Some(of_vhost) = vhosts.get(vhost) else { return Vec::new() };
        let prefixes = of_vhost.lengths.iter().map_while(|length| name.as_bytes().get(..*length));
        let mut positions: Vec<usize> =
            prefixes.filter_map(|prefix| of_vhost.positions.get(prefix)).flatten().copied().collect();
        positions.sort_unstable();
        positions
    }
}

impl PartialEq for Shortlist {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Shortlist {}

/// The longest prefix of all names that match the pattern, as far as it can be determined.
fn literal_prefix(pattern: &str) -> Vec<u8> {
    if looks_around(pattern) {
        return Vec::new();
    }
    // A pattern that needs translation is tried on every name.
    let Ok(parsed) = regex_syntax::parse(pattern) else { return Vec::new() };
    if !parsed.properties().look_set_prefix().contains(Look::Start) {
        return Vec::new();
    }
    Extractor::new().extract(&parsed).longest_common_prefix().unwrap_or_default().to_vec()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::Pattern;
    use super::*;

    #[test]
    fn the_literal_prefix_is_common_to_all_matches() {
        for (pattern, expected) in [
            ("^orders", "orders"),
            ("^orders-(eu|us)$", "orders-"),
            ("^eu[.]orders|^eu[.]offers", "eu.o"),
            ("^a|b", ""),
            ("orders", ""),
            ("^orders?", "order"),
            ("^orders*x", "order"),
            ("(?i)^eu-", ""),
            ("(?m)^eu-", ""),
            ("^.*", ""),
            ("^\u{20ac}uro", "\u{20ac}uro"),
            ("^(?!amq).", ""),
            ("^(eu", ""),
            ("^eu(-(1|2))?$", "eu"),
        ] {
            assert_eq!(String::from_utf8_lossy(&literal_prefix(pattern)), expected, "{pattern}");
        }
    }

    proptest! {
        /// The list is in order and has every policy that matches.
        #[test]
        fn no_matching_policy_is_missing(
            patterns in proptest::collection::vec("\\^?[ab.]{0,3}(\\||[*?+])?[ab]{0,2}\\$?", 1..20),
            name in "[ab.]{0,6}",
        ) {
            let shortlist = Shortlist::default();
            let listed = shortlist.of("/", &name, patterns.iter().map(|pattern| ("/", pattern.as_str())));
            prop_assert!(listed.is_sorted());
            for (position, pattern) in patterns.iter().enumerate() {
                prop_assert!(!Pattern::new(pattern.as_str()).is_match(&name) || listed.contains(&position), "{pattern}");
            }
        }
    }
}
