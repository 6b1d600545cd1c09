//! Links between nodes: ordered both ways, in sessions. When a session breaks, any suffix of the
//! messages on their way is lost. Both ends learn of it at different times, and a new session
//! begins only after that.

use std::collections::BTreeMap;

#[derive(Debug, Default, Clone)]
pub(crate) struct Link {
    pub(crate) session: u64,
    /// Whether the session still works.
    pub(crate) whole: bool,
    /// Whether each end has been told that the link is up.
    pub(crate) up: [bool; 2],
    /// When each end is told that it is up.
    pub(crate) up_at: [u64; 2],
    /// When each end was last told that it is down.
    pub(crate) down_at: [u64; 2],
    /// When messages from each end stop arriving.
    pub(crate) cut_at: [Option<u64>; 2],
    pub(crate) last_arrival: [u64; 2],
}

#[derive(Debug)]
pub(crate) struct Net {
    links: BTreeMap<(usize, usize), Link>,
    /// Until when nothing gets from the first node to the second.
    blocked: BTreeMap<(usize, usize), u64>,
}

/// The pair in ascending order, and which end of it `from` is.
fn pair(from: usize, to: usize) -> ((usize, usize), usize) {
    if from < to { ((from, to), 0) } else { ((to, from), 1) }
}

impl Net {
    pub(crate) fn new(nodes: usize) -> Self {
        let links = (0..nodes).flat_map(|a| (a + 1..nodes).map(move |b| ((a, b), Link::default()))).collect();
        Self { links, blocked: BTreeMap::new() }
    }

    pub(crate) fn pairs(&self) -> Vec<(usize, usize)> {
        self.links.keys().copied().collect()
    }

    /// The link and which of its ends `from` is.
    pub(crate) fn link(&mut self, from: usize, to: usize) -> (&mut Link, usize) {
        let (pair, end) = pair(from, to);
        (self.links.entry(pair).or_default(), end)
    }

    pub(crate) fn block(&mut self, from: usize, to: usize, until: u64) {
        let at = self.blocked.entry((from, to)).or_default();
        *at = until.max(*at);
    }

    pub(crate) fn heal(&mut self) {
        self.blocked.clear();
    }

    pub(crate) fn flows(&self, from: usize, to: usize, now: u64) -> bool {
        self.blocked.get(&(from, to)).is_none_or(|until| *until <= now)
    }

    pub(crate) fn flows_both(&self, a: usize, b: usize, now: u64) -> bool {
        self.flows(a, b, now) && self.flows(b, a, now)
    }
}
