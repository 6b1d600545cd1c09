//! Removes repeated items from requests, so that a small request cannot ask for many copies of a large answer.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;

/// The first item with each key.
pub(crate) fn distinct_by<T, K: Hash + Eq>(mut items: Vec<T>, key: impl Fn(&T) -> K) -> Vec<T> {
    let mut seen = HashSet::new();
    items.retain(|item| seen.insert(key(item)));
    items
}

/// The first of each set of equal items.
pub(crate) fn distinct<T: Hash + Eq + Clone>(items: Vec<T>) -> Vec<T> {
    distinct_by(items, T::clone)
}

/// The first item with each key, and whether another item has that key.
pub(crate) fn mark_repeated<T, K: Hash + Eq>(items: Vec<T>, key: impl Fn(&T) -> K) -> Vec<(T, bool)> {
    let mut seen = HashSet::new();
    let repeated: HashSet<K> = items.iter().filter(|item| !seen.insert(key(item))).map(&key).collect();
    let mark = |item| {
        let is_repeated = repeated.contains(&key(&item));
        (item, is_repeated)
    };
    distinct_by(items, &key).into_iter().map(mark).collect()
}

/// One entry per topic, with the first partition of each index that the request names for that topic.
pub(crate) fn distinct_partitions<P>(
    topics: impl IntoIterator<Item = (String, Vec<P>)>,
    index: impl Fn(&P) -> i32,
) -> Vec<(String, Vec<P>)> {
    let mut merged = Vec::<(String, Vec<P>)>::new();
    let mut places = HashMap::new();
    for (name, partitions) in topics {
        let place = *places.entry(name).or_insert_with_key(|name| {
            merged.push((name.clone(), Vec::new()));
            merged.len() - 1
        });
        merged[place].1.extend(partitions);
    }
    merged.into_iter().map(|(name, partitions)| (name, distinct_by(partitions, &index))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_topics_are_merged_in_order() {
        let topic = |name: &str, partitions: &[i32]| (name.to_owned(), partitions.to_vec());
        let request = [topic("b", &[1, 0, 1]), topic("a", &[0]), topic("b", &[0, 2])];
        assert_eq!(distinct_partitions(request, |index| *index), [topic("b", &[1, 0, 2]), topic("a", &[0])]);
    }
}
