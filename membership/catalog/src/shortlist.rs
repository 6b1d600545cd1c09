//! Finds the policies that may match a name, by the fixed text with which their patterns begin. If
//! there are thousands of policies, such as one for each tenant, only a few have to be tried for a
//! queue, and only these are ever compiled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use regex_syntax::hir::Look;
use regex_syntax::hir::literal::Extractor;
use warren_policy::looks_around;

/// Built from the policies at the first use. It is derived from the state and not a part of it, so
/// all shortlists count as equal.
#[derive(Clone, Debug, Default)]
pub(super) struct Shortlist(OnceLock<BTreeMap<String, Beginnings>>);

/// The policies of a vhost by the text with which all names that they match begin. A policy is
/// given by its position in the ranking.
#[derive(Clone, Debug, Default)]
struct Beginnings {
    places: BTreeMap<Vec<u8>, Vec<usize>>,
    /// All lengths of these texts.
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
            let mut vhosts: BTreeMap<String, Beginnings> = BTreeMap::new();
            for (place, (vhost, pattern)) in policies.enumerate() {
                let of_vhost = vhosts.entry(vhost.to_owned()).or_default();
                let beginning = beginning(pattern);
                of_vhost.lengths.insert(beginning.len());
                of_vhost.places.entry(beginning).or_default().push(place);
            }
            vhosts
        });
        let Some(of_vhost) = vhosts.get(vhost) else { return Vec::new() };
        let beginnings = of_vhost.lengths.iter().map_while(|length| name.as_bytes().get(..*length));
        let mut places: Vec<usize> =
            beginnings.filter_map(|beginning| of_vhost.places.get(beginning)).flatten().copied().collect();
        places.sort_unstable();
        places
    }
}

impl PartialEq for Shortlist {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Shortlist {}

/// The text with which all names that match the pattern begin, as far as it can be determined.
fn beginning(pattern: &str) -> Vec<u8> {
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
    fn beginnings_are_what_all_matches_share() {
        for (pattern, begins) in [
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
            assert_eq!(String::from_utf8_lossy(&beginning(pattern)), begins, "{pattern}");
        }
    }

    proptest! {
        /// The list is in order and has every policy that matches.
        #[test]
        fn nobody_who_matches_is_missing(
            patterns in proptest::collection::vec("\\^?[ab.]{0,3}(\\||[*?+])?[ab]{0,2}\\$?", 1..20),
            name in "[ab.]{0,6}",
        ) {
            let shortlist = Shortlist::default();
            let listed = shortlist.of("/", &name, patterns.iter().map(|pattern| ("/", pattern.as_str())));
            prop_assert!(listed.is_sorted());
            for (place, pattern) in patterns.iter().enumerate() {
                prop_assert!(!Pattern::new(pattern.as_str()).is_match(&name) || listed.contains(&place), "{pattern}");
            }
        }
    }
}
