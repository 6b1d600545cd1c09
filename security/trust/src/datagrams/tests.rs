use std::io::Write;

use proptest::prelude::*;

use super::*;

fn trust(secrets: &[&str], admits_all: bool) -> Trust {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    for secret in secrets {
        writeln!(file, "{}", secret.repeat(32)).unwrap();
    }
    Trust::read(file.path(), admits_all).unwrap()
}

fn at(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// Nodes that send each other datagrams without loss. All datagrams are kept.
struct Net {
    nodes: Vec<Datagrams>,
    seen: Vec<(u16, u16, Vec<u8>)>,
}

impl Net {
    fn new(trusts: Vec<Trust>) -> Self {
        Self { nodes: trusts.into_iter().map(Datagrams::new).collect(), seen: Vec::new() }
    }

    /// Returns what the receiver got, and how often.
    fn send(&mut self, from: u16, to: u16, payload: &[u8]) -> Vec<Vec<u8>> {
        let mut got = Vec::new();
        let sealed = self.nodes[usize::from(from)].seal(at(to), payload.to_vec());
        let mut under_way: VecDeque<_> = sealed.into_iter().map(|datagram| (from, to, datagram)).collect();
        while let Some((from, to, datagram)) = under_way.pop_front() {
            let opened = self.nodes[usize::from(to)].open(at(from), &datagram);
            got.extend(opened.payload);
            under_way.extend(opened.answers.into_iter().map(|(next, datagram)| (to, next.port(), datagram)));
            self.seen.push((from, to, datagram));
            assert!(self.seen.len() < 1000, "they never end to answer each other");
        }
        got
    }
}

#[test]
fn the_first_datagram_between_trusted_nodes_is_delivered() {
    let mut net = Net::new(vec![trust(&["a"], false), trust(&["a"], false)]);
    for (from, to, payload) in [(0, 1, "one"), (1, 0, "two"), (0, 1, "three"), (1, 0, "")] {
        assert_eq!(net.send(from, to, payload.as_bytes()), [payload.as_bytes()]);
    }
    assert!(net.seen.iter().all(|(_, _, datagram)| !datagram.windows(3).any(|part| part == b"two")), "it is readable");
}

#[test]
fn the_largest_payload_arrives_whole() {
    let mut net = Net::new(vec![trust(&["a"], false), trust(&["a"], false)]);
    let large: Vec<u8> = (0..65_507_u32).map(|at| at.to_le_bytes()[0]).collect();
    for _ in 0..3 {
        assert_eq!(net.send(0, 1, &large), [&large[..]]);
    }
    assert!(net.seen.iter().all(|(_, _, datagram)| datagram.len() <= 65_507));
}

#[test]
fn replayed_datagrams_are_rejected() {
    let mut net = Net::new(vec![trust(&["a"], false), trust(&["a"], false)]);
    for payload in 0..100_u8 {
        assert_eq!(net.send(0, 1, &[payload]).len(), 1);
    }
    let recorded: Vec<_> = net.seen.iter().filter(|(_, to, _)| *to == 1).cloned().collect();
    for round in 0..2 {
        for (from, _, datagram) in &recorded {
            assert_eq!(net.nodes[1].open(at(*from), datagram).payload, None, "round {round}");
        }
        // The receiver restarts, and forgets which datagrams it has seen.
        net.nodes[1] = Datagrams::new(trust(&["a"], false));
    }
    assert_eq!(net.send(0, 1, b"lost, but tells the new session").len(), 0);
    assert_eq!(net.send(0, 1, b"new"), [b"new"]);
}

#[test]
fn peers_without_the_secret_are_rejected_and_logged() {
    for (ours, theirs, reason) in [
        (trust(&["a"], false), trust(&["b"], false), AuthFailure::DifferentSecret),
        (trust(&["a"], true), trust(&["b"], false), AuthFailure::DifferentSecret),
        (trust(&["a"], false), Trust::everybody(), AuthFailure::NoSecret),
    ] {
        let us = ours.failures.clone();
        let them = theirs.failures.clone();
        let mut net = Net::new(vec![ours, theirs]);
        assert!(net.send(1, 0, b"hello").is_empty());
        assert!(us.contains(at(1).ip(), reason));
        let received =
            if reason == AuthFailure::NoSecret { AuthFailure::SecretRequired } else { AuthFailure::SecretRejected };
        assert!(them.contains(at(0).ip(), received), "{reason:?}");
    }
}

#[test]
fn a_cluster_moves_to_a_secret_node_by_node() {
    let old = Trust::everybody;
    let both = || trust(&["a"], true);
    let new = || trust(&["a"], false);
    let all = |trusts: Vec<Trust>| {
        let count = trusts.len() as u16;
        let mut net = Net::new(trusts);
        for _ in 0..2 {
            for (from, to) in (0..count).flat_map(|from| (0..count).map(move |to| (from, to))) {
                assert!(from == to || !net.send(from, to, b"hello").is_empty(), "{from} to {to}");
            }
        }
    };
    all(vec![old(), old(), old()]);
    all(vec![both(), old(), old()]);
    all(vec![both(), both(), both()]);
    all(vec![new(), both(), both()]);
    all(vec![new(), new(), new()]);
}

#[test]
fn a_secret_is_replaced_in_three_steps() {
    for (one, other) in [(["a", "b"], ["a", "b"]), (["a", "b"], ["b", "a"]), (["b", "a"], ["b", "b"])] {
        let mut net = Net::new(vec![trust(&one, false), trust(&other, false)]);
        assert_eq!(net.send(0, 1, b"x").len(), 1);
        assert_eq!(net.send(1, 0, b"x").len(), 1);
    }
}

proptest! {
    #[test]
    fn an_altered_datagram_is_refused(payload: Vec<u8>, place: prop::sample::Index, bits in 1..=u8::MAX) {
        let mut net = Net::new(vec![trust(&["a"], false), trust(&["a"], false)]);
        net.send(0, 1, b"they know each other");
        let mut datagram = net.nodes[0].seal(at(1), payload).remove(0);
        let place = place.index(datagram.len());
        datagram[place] ^= bits;
        prop_assert_eq!(net.nodes[1].open(at(0), &datagram).payload, None);
    }

    #[test]
    fn arbitrary_input_does_not_panic(bytes: Vec<u8>, marked: bool) {
        let bytes = if marked { [&MARK[..], &bytes].concat() } else { bytes };
        let mut node = Datagrams::new(trust(&["a"], false));
        let opened = node.open(at(1), &bytes);
        prop_assert_eq!(opened.payload, None);
        prop_assert!(opened.answers.iter().all(|(_, answer)| answer.len() <= REFUSAL.len()));
    }

    /// Numbers arrive in any order, and more than once.
    #[test]
    fn each_number_counts_once(numbers in prop::collection::vec(1..200_u64, 0..300)) {
        let mut received = Received::default();
        let mut taken = std::collections::BTreeSet::new();
        for number in numbers {
            let is_late = received.highest >= number + 64;
            prop_assert_eq!(received.take(number), !is_late && taken.insert(number));
        }
    }
}
