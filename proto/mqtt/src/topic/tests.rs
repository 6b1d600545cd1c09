use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

#[test]
fn invalid_names_and_filters_are_rejected_with_their_reason() {
    let deep = "/".repeat(MAX_LEVELS);
    let long = "a".repeat(65_536);
    for (text, error) in [
        ("", TopicError::Empty),
        ("a\0", TopicError::Null),
        (&deep, TopicError::TooManyLevels),
        (&long, TopicError::TooLong),
    ] {
        assert_eq!((check_name(text), check_filter(text)), (Err(error), Err(error)));
    }
    for name in ["/", " ", "a.b/*", "$SYS/x", &deep[1..], &long[1..]] {
        assert_eq!((check_name(name), check_filter(name)), (Ok(()), Ok(())));
    }
    for filter in ["#", "+", "+/+/#", "/+/"] {
        assert_eq!((check_name(filter), check_filter(filter)), (Err(TopicError::Wildcard), Ok(())));
    }
    for filter in ["a#", "#/", "a/#/b", "a+", "+a/b", "++"] {
        assert_eq!(check_filter(filter), Err(TopicError::MisplacedWildcard), "{filter}");
    }
}

#[test]
fn a_shared_filter_has_a_group_and_a_filter() {
    assert_eq!(split_shared("$share/g//#"), Ok((Some("g"), "/#")));
    assert_eq!(split_shared("$shared/g"), Ok((None, "$shared/g")));
    assert_eq!(split_shared("$share/g/a#"), Err(TopicError::MisplacedWildcard));
    for filter in ["$share/", "$share/g", "$share/g/", "$share//a", "$share/+/a", "$share/g/$share/h/a"] {
        assert_eq!(split_shared(filter), Err(TopicError::InvalidShare), "{filter}");
    }
}

#[test]
fn wildcards_match_whole_levels() {
    for (filter, topic, expected) in [
        ("a/#", "a", true),
        ("a/#", "a/b/c", true),
        ("a/#", "ab", false),
        ("a/+", "a", false),
        ("a/+", "a/", true),
        ("a/+", "a/b/c", false),
        ("a/+/#", "a", false),
        ("+/+", "/a", true),
        ("+", "/a", false),
        ("+", "a.b", true),
        ("a/*", "a/b", false),
        ("#", "$SYS", false),
        ("+/a", "$SYS/a", false),
        ("$SYS/#", "$SYS/a", true),
        ("a/+", "a/$b", true),
    ] {
        assert_eq!(matches(filter, topic), expected, "{filter} {topic}");
    }
}

#[test]
fn keys_are_translated_as_in_rabbitmq() {
    assert_eq!(to_key("v1.0/+//#"), "v1.0.*..#");
    assert_eq!(to_short_key(&"é".repeat(200)), "é".repeat(127));
    assert_eq!(from_key("a..*/b").as_deref(), Some("a//*/b"));
    assert_eq!(["", "a.+", "#", "a\n", "\u{ffff}"].map(from_key), [const { None }; 5]);
}

fn tree_of<'a>(keys: &'a BTreeSet<String>, removed: &'a BTreeSet<String>) -> TopicTree<&'a str> {
    let mut tree = TopicTree::default();
    keys.iter().chain(removed).for_each(|key| _ = tree.insert(key, key.as_str()));
    removed.difference(keys).for_each(|key| assert_eq!(tree.remove(key), Some(key.as_str())));
    let mut listed = BTreeSet::new();
    tree.for_each(|key, value| assert!(key == *value && tree.get(key) == Some(value) && listed.insert(key.to_owned())));
    assert_eq!((&listed, tree.len()), (keys, keys.len()));
    let prefixes = keys.iter().flat_map(|key| key.match_indices('/').map(|(at, _)| &key[..at]).chain([key.as_str()]));
    assert_eq!(tree.nodes(), prefixes.collect::<BTreeSet<_>>().len());
    tree
}

fn sets(pattern: &'static str) -> impl Strategy<Value = [BTreeSet<String>; 2]> {
    prop::array::uniform2(prop::collection::btree_set(pattern, 0..12))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_tree_agrees_with_the_definition(
        [filters, removed_filters] in sets("([a$+]?/){0,3}[ab$+#]/?"),
        [topics, removed_topics] in sets("([a$]?/){0,3}[ab$]/?"),
    ) {
        let filters: BTreeSet<_> = filters.into_iter().filter(|filter| check_filter(filter).is_ok()).collect();
        let by_filter = tree_of(&filters, &removed_filters);
        let by_topic = tree_of(&topics, &removed_topics);
        for topic in &topics {
            let mut found = Vec::new();
            by_filter.for_matching_filters(topic, |filter| found.push(*filter));
            found.sort_unstable();
            prop_assert_eq!(found, filters.iter().filter(|filter| matches(filter, topic)).collect::<Vec<_>>());
        }
        for filter in &filters {
            let mut found = Vec::new();
            by_topic.for_matching_topics(filter, |topic| found.push(*topic));
            found.sort_unstable();
            prop_assert_eq!(found, topics.iter().filter(|topic| matches(filter, topic)).collect::<Vec<_>>());
        }
    }
}
