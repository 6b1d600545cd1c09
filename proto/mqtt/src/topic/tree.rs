//! A trie with one node per topic level. A match visits only the nodes whose levels fit the topic, so unrelated
//! entries cost nothing.

use rustc_hash::FxHashMap;
use slab::Slab;
use smallvec::{SmallVec, smallvec};

/// A map whose keys are either valid filters or valid topic names. An empty tree allocates nothing.
#[derive(Debug)]
pub struct TopicTree<T> {
    /// All nodes except the root.
    nodes: Slab<Node<T>>,
    root: Node<T>,
    len: usize,
}

#[derive(Debug)]
struct Node<T> {
    /// The index of the child for each level. Wildcards are levels like any other.
    children: FxHashMap<Box<str>, usize>,
    value: Option<T>,
}

impl<T> Default for Node<T> {
    fn default() -> Self {
        Self { children: FxHashMap::default(), value: None }
    }
}

impl<T> Default for TopicTree<T> {
    fn default() -> Self {
        Self { nodes: Slab::new(), root: Node::default(), len: 0 }
    }
}

/// The index that stands for the root.
const ROOT: usize = usize::MAX;

impl<T> TopicTree<T> {
    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value of exactly this key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&T> {
        self.node(self.find(key)?).value.as_ref()
    }

    /// The value of exactly this key.
    pub fn get_mut(&mut self, key: &str) -> Option<&mut T> {
        self.node_mut(self.find(key)?).value.as_mut()
    }

    /// Sets the value of a key, and returns its previous value.
    pub fn insert(&mut self, key: &str, value: T) -> Option<T> {
        self.occupy(key).replace(value)
    }

    /// The value of a key, which is inserted if it is missing.
    pub fn get_or_default(&mut self, key: &str) -> &mut T
    where
        T: Default,
    {
        self.occupy(key).get_or_insert_default()
    }

    /// Removes a key and the nodes that only it needed, and returns its value.
    pub fn remove(&mut self, key: &str) -> Option<T> {
        let mut at = ROOT;
        let mut path = SmallVec::<[_; 8]>::new();
        for level in key.split('/') {
            path.push((at, level));
            at = *self.node(at).children.get(level)?;
        }
        let value = self.node_mut(at).value.take()?;
        self.len -= 1;
        while self.node(at).value.is_none()
            && self.node(at).children.is_empty()
            && let Some((parent, level)) = path.pop()
        {
            self.nodes.remove(at);
            self.node_mut(parent).children.remove(level);
            at = parent;
        }
        if self.len == 0 {
            *self = Self::default();
        }
        Some(value)
    }

    /// Visits the value of each filter that matches a topic name. The order is the same for each call.
    pub fn for_matching_filters<'a>(&'a self, topic: &str, mut visit: impl FnMut(&'a T)) {
        let mut ahead: SmallVec<[_; 8]> = smallvec![(&self.root, Some(topic))];
        let mut allows_wildcards = !topic.starts_with('$');
        while let Some((node, rest)) = ahead.pop() {
            let wildcard = |level| self.child(node, level).filter(|_| allows_wildcards);
            // `a/#` also matches `a`.
            wildcard("#").iter().flat_map(|all| &all.value).for_each(&mut visit);
            match rest.map(first_level) {
                None => node.value.iter().for_each(&mut visit),
                Some((level, rest)) => {
                    ahead.extend(self.child(node, level).into_iter().chain(wildcard("+")).map(|child| (child, rest)));
                }
            }
            allows_wildcards = true;
        }
    }

    /// Visits the value of each topic name that a filter matches, in no particular order.
    pub fn for_matching_topics<'a>(&'a self, filter: &str, mut visit: impl FnMut(&'a T)) {
        let mut ahead = vec![(&self.root, Some(filter))];
        let mut is_root = true;
        while let Some((node, rest)) = ahead.pop() {
            let children = node.children.iter().filter(|(level, _)| !(is_root && level.starts_with('$')));
            let children = children.map(|(_, child)| &self.nodes[*child]);
            match rest.map(first_level) {
                None => node.value.iter().for_each(&mut visit),
                Some(("#", _)) => {
                    node.value.iter().for_each(&mut visit);
                    ahead.extend(children.map(|child| (child, rest)));
                }
                Some(("+", rest)) => ahead.extend(children.map(|child| (child, rest))),
                Some((level, rest)) => ahead.extend(self.child(node, level).map(|child| (child, rest))),
            }
            is_root = false;
        }
    }

    /// Visits each key and its value, in no particular order.
    pub fn for_each<'a>(&'a self, mut visit: impl FnMut(&str, &'a T)) {
        let mut key = String::new();
        let mut path = vec![(0, self.root.children.iter())];
        while let Some((prefix, children)) = path.last_mut() {
            let Some((level, child)) = children.next() else {
                path.pop();
                continue;
            };
            let node = &self.nodes[*child];
            key.truncate(*prefix);
            key.push_str(level);
            node.value.iter().for_each(|value| visit(&key, value));
            key.push('/');
            path.push((key.len(), node.children.iter()));
        }
    }

    /// Creates the nodes of a key and counts it. The caller must fill the returned slot.
    fn occupy(&mut self, key: &str) -> &mut Option<T> {
        let mut at = ROOT;
        for level in key.split('/') {
            at = self.node(at).children.get(level).copied().unwrap_or_else(|| {
                let child = self.nodes.insert(Node::default());
                self.node_mut(at).children.insert(level.into(), child);
                child
            });
        }
        self.len += usize::from(self.node(at).value.is_none());
        &mut self.node_mut(at).value
    }

    fn find(&self, key: &str) -> Option<usize> {
        key.split('/').try_fold(ROOT, |at, level| self.node(at).children.get(level).copied())
    }

    fn child(&self, node: &Node<T>, level: &str) -> Option<&Node<T>> {
        node.children.get(level).map(|child| &self.nodes[*child])
    }

    fn node(&self, at: usize) -> &Node<T> {
        self.nodes.get(at).unwrap_or(&self.root)
    }

    fn node_mut(&mut self, at: usize) -> &mut Node<T> {
        self.nodes.get_mut(at).unwrap_or(&mut self.root)
    }

    #[cfg(test)]
    pub(super) fn nodes(&self) -> usize {
        self.nodes.len()
    }
}

/// The first level, and the others if there are any.
fn first_level(levels: &str) -> (&str, Option<&str>) {
    levels.split_once('/').map_or((levels, None), |(first, rest)| (first, Some(rest)))
}
