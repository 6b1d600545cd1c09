//! Chooses the nodes of a queue, best leader first. It is pure, because the catalog uses it while it applies a command
//! (a declaration, a registration, the removal of a node, a new policy), and every node must get the same result.

use std::borrow::Cow;

use warren_policy::{Leaders, Placement, Plan, Replicas};
use warren_types::NodeId;

/// A node as placement sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Candidate<'a> {
    /// Its id.
    pub node: NodeId,
    /// Its configured name.
    pub name: &'a str,
    /// Its failure domain, as configured; empty if it has none.
    pub zone: &'a str,
    /// Whether it can hold a copy right now.
    pub live: bool,
    /// How many queues it leads.
    pub led: usize,
    /// How many queues it has a copy of.
    pub hosted: usize,
    /// How many other partitions of the same queue it leads.
    pub siblings_led: usize,
    /// How many other partitions of the same queue it has a copy of.
    pub siblings_hosted: usize,
    /// Orders nodes with equal numbers of copies. If it were the same for all queues, the nodes would form
    /// fixed sets, and the queues of a dead node would all fail over to the same few nodes.
    pub tiebreak: u64,
}

/// A pseudo-random number that orders nodes differently for each queue. All nodes must compute the same placement, so
/// this function must never change.
pub(crate) const fn scatter(queue: u64, node: u64) -> u64 {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let mixed = (queue.wrapping_mul(ODD) ^ node).wrapping_mul(ODD);
    (mixed ^ (mixed >> 32)).wrapping_mul(ODD)
}

/// The nodes for a new queue, best leader first, live nodes before others. `local` is the declaring node, or the
/// primary of the queue's group. `turn` is any increasing number: it rotates the mirrors, so that the queues of a dead
/// node fail over to several nodes.
#[must_use]
pub fn place(plan: &Plan, candidates: &[Candidate<'_>], local: NodeId, turn: u64) -> Vec<NodeId> {
    let replicas = match &plan.placement {
        Placement::Local => return vec![local],
        Placement::Mirrored(replicas) => replicas,
    };
    let mut pool = pool(replicas, candidates);
    if pool.is_empty() {
        return Vec::new();
    }
    let named = matches!(replicas, Replicas::Nodes(_));
    let balanced = || {
        pool.iter()
            .enumerate()
            .min_by_key(|(_, c)| (!c.live, c.siblings_led, c.siblings_hosted, c.led, c.hosted, c.node))
    };
    let first = || pool.iter().enumerate().min_by_key(|(i, c)| (!c.live, *i));
    let leader = match plan.leaders {
        Leaders::Balanced => balanced(),
        Leaders::First | Leaders::Assigned => first(),
        Leaders::ClientLocal | Leaders::Primary => {
            let here = pool.iter().enumerate().find(|(_, c)| c.node == local && c.live);
            here.or_else(|| if named { first() } else { balanced() })
        }
    };
    let leader = leader.map_or(0, |(i, _)| i);
    let leader = pool.remove(leader);
    if !named {
        pool = spread(vec![leader], pool, wanted(replicas, candidates.len())).split_off(1);
        if !pool.is_empty() {
            let places = pool.len() as u64;
            pool.rotate_left(usize::try_from(turn % places).unwrap_or(0));
        }
    }
    pool.sort_by_key(|c| !c.live);
    std::iter::once(leader).chain(pool).map(|c| c.node).collect()
}

/// A variant of a balanced plan in which the declaring node leads, provided that no node leads fewer queues. That saves
/// its clients' messages a hop in each direction, and leaders stay evenly spread.
#[must_use]
pub fn near_client(plan: &Plan, candidates: &[Candidate<'_>], local: NodeId) -> Option<Plan> {
    let (Leaders::Balanced, Placement::Mirrored(replicas @ (Replicas::All | Replicas::Count(_)))) =
        (plan.leaders, &plan.placement)
    else {
        return None;
    };
    let best =
        pool(replicas, candidates).into_iter().min_by_key(|c| (!c.live, c.siblings_led, c.led, c.node != local))?;
    (best.node == local).then(|| Plan { leaders: Leaders::ClientLocal, ..plan.clone() })
}

/// The nodes for an existing queue under a possibly changed plan. `current` holds its current nodes, best leader first.
/// Moves no more replicas than necessary.
#[must_use]
pub fn replace(plan: &Plan, candidates: &[Candidate<'_>], current: &[NodeId]) -> Vec<NodeId> {
    let replicas = match &plan.placement {
        Placement::Local => return current.iter().take(1).copied().collect(),
        Placement::Mirrored(replicas) => replicas,
    };
    let pool = pool(replicas, candidates);
    if matches!(plan.leaders, Leaders::First | Leaders::Primary) {
        return pool.iter().map(|c| c.node).collect();
    }
    let stays = |node: &&NodeId| pool.iter().any(|c| c.node == **node);
    let mut target: Vec<NodeId> = current.iter().filter(stays).copied().collect();
    let wanted = wanted(replicas, candidates.len());
    if matches!(replicas, Replicas::Nodes(_)) {
        let others: Vec<NodeId> = pool.iter().map(|c| c.node).filter(|node| !target.contains(node)).collect();
        target.extend(others);
        target.truncate(wanted);
        return target;
    }
    target.truncate(wanted);
    let (mut here, mut others): (Vec<_>, Vec<_>) = pool.into_iter().partition(|c| target.contains(&c.node));
    here.sort_by_key(|c| target.iter().position(|node| *node == c.node));
    // The last node that shares its zone with another one is replaced by a node in a new zone.
    while let Some(nth) = last_in_shared_zone(&here).filter(|_| plan.leaders != Leaders::Assigned) {
        let elsewhere = others.iter().enumerate().filter(|(_, c)| neighbours(&here, c) == 0);
        let Some((best, _)) = elsewhere.min_by_key(|(_, c)| (!c.live, c.hosted, c.node)) else { break };
        here.push(others.remove(best));
        others.push(here.remove(nth));
    }
    spread(here, others, wanted).iter().map(|c| c.node).collect()
}

/// The plan with substitutes for the listed nodes that do not exist. An unknown name may be a typo or a node that has
/// yet to join; the queue should have the requested number of replicas either way. Nodes in `current`, which already
/// have a replica, are preferred.
#[must_use]
pub fn with_stand_ins<'a>(plan: &'a Plan, candidates: &[Candidate<'_>], current: &[NodeId]) -> Cow<'a, Plan> {
    let Placement::Mirrored(Replicas::Nodes(names)) = &plan.placement else { return Cow::Borrowed(plan) };
    let is_known = |name: &&String| candidates.iter().any(|c| c.name == **name);
    let known: Vec<&String> = names.iter().filter(is_known).collect();
    if known.len() == names.len() {
        return Cow::Borrowed(plan);
    }
    let here: Vec<&Candidate<'_>> = candidates.iter().filter(|c| known.iter().any(|name| c.name == **name)).collect();
    let (holders, others): (Vec<_>, Vec<_>) =
        candidates.iter().filter(|c| !here.contains(c)).partition(|c| current.contains(&c.node));
    let vacancies = names.len() - known.len();
    let mut stand_ins: Vec<&Candidate<'_>> = holders;
    stand_ins.sort_by_key(|c| current.iter().position(|node| *node == c.node));
    stand_ins.truncate(vacancies);
    let chosen = here.iter().copied().chain(stand_ins.iter().copied()).collect();
    let all = spread(chosen, others, names.len());
    let order = known.iter().map(|name| name.as_str()).chain(all.iter().skip(here.len()).map(|c| c.name));
    let replicas = Replicas::Nodes(order.map(str::to_owned).collect());
    Cow::Owned(Plan { placement: Placement::Mirrored(replicas), ..plan.clone() })
}

/// How many of the chosen nodes are in the candidate's zone.
fn neighbours(chosen: &[&Candidate<'_>], candidate: &Candidate<'_>) -> usize {
    chosen.iter().filter(|c| !c.zone.is_empty() && c.zone == candidate.zone).count()
}

/// The last chosen node that shares its zone with an earlier one.
fn last_in_shared_zone(chosen: &[&Candidate<'_>]) -> Option<usize> {
    (1..chosen.len()).rev().find(|nth| neighbours(&chosen[..*nth], chosen[*nth]) > 0)
}

/// Adds candidates until there are as many as wanted. Prefers live nodes, then zones with the
/// fewest chosen nodes, then nodes with the fewest partitions of the queue, then those with the fewest copies.
fn spread<'a>(
    mut chosen: Vec<&'a Candidate<'a>>,
    mut others: Vec<&'a Candidate<'a>>,
    wanted: usize,
) -> Vec<&'a Candidate<'a>> {
    while chosen.len() < wanted {
        let best = others.iter().enumerate();
        let best = best
            .min_by_key(|(_, c)| (!c.live, neighbours(&chosen, c), c.siblings_hosted, c.hosted, c.tiebreak, c.node));
        let Some((best, _)) = best else { break };
        chosen.push(others.remove(best));
    }
    chosen
}

/// The nodes that may hold the queue. Listed nodes keep the order of the list.
fn pool<'a>(replicas: &Replicas, candidates: &'a [Candidate<'a>]) -> Vec<&'a Candidate<'a>> {
    match replicas {
        Replicas::Nodes(names) => names.iter().filter_map(|name| candidates.iter().find(|c| c.name == *name)).collect(),
        Replicas::All | Replicas::Count(_) => candidates.iter().collect(),
    }
}

/// How many replicas a queue should have in a cluster of this size.
fn wanted(replicas: &Replicas, nodes: usize) -> usize {
    match replicas {
        Replicas::Count(n) => usize::try_from(*n).unwrap_or(usize::MAX).clamp(1, nodes.max(1)),
        Replicas::All => nodes,
        Replicas::Nodes(names) => names.len(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use warren_policy::MinInSync;

    use super::*;

    fn plan(replicas: Replicas, leaders: Leaders) -> Plan {
        Plan {
            placement: Placement::Mirrored(replicas),
            min_in_sync: MinInSync::Majority,
            leaders,
            ..Plan::unnamed(true)
        }
    }

    /// Nodes `a`, `b`, … with (live, led, hosted).
    fn nodes(of: &[(bool, usize, usize)]) -> Vec<Candidate<'static>> {
        let named = (1..).map(NodeId).zip(["a", "b", "c", "d"]);
        let candidate =
            |((node, name), &(live, led, hosted))| Candidate { node, name, live, led, hosted, ..Candidate::default() };
        named.zip(of).map(candidate).collect()
    }

    fn ids(nodes: &[NodeId]) -> Vec<u64> {
        nodes.iter().map(|n| n.0).collect()
    }

    fn names(names: &[&str]) -> Replicas {
        Replicas::Nodes(names.iter().map(|&n| n.to_owned()).collect())
    }

    #[test]
    fn the_declaring_node_leads_unless_another_leads_fewer() {
        let nodes = nodes(&[(true, 4, 9), (true, 4, 9), (true, 5, 9), (false, 0, 0)]);
        let near = |leaders, local| near_client(&plan(Replicas::All, leaders), &nodes, NodeId(local)).is_some();
        assert_eq!([1, 2, 3, 4].map(|local| near(Leaders::Balanced, local)), [true, true, false, false]);
        assert!(!near(Leaders::First, 2));
    }

    #[test]
    fn leaders_and_mirrors_go_to_the_least_loaded_nodes() {
        let nodes = nodes(&[(true, 3, 5), (true, 1, 9), (true, 2, 1), (true, 9, 2)]);
        assert_eq!(ids(&place(&plan(Replicas::Count(3), Leaders::Balanced), &nodes, NodeId(1), 0)), [2, 3, 4]);
        assert_eq!(ids(&place(&plan(Replicas::Count(3), Leaders::Balanced), &nodes, NodeId(1), 1)), [2, 4, 3]);
        assert_eq!(ids(&place(&plan(Replicas::Count(9), Leaders::Balanced), &nodes, NodeId(1), 0)), [2, 3, 4, 1]);
        assert_eq!(ids(&place(&plan(Replicas::All, Leaders::ClientLocal), &nodes, NodeId(1), 0)), [1, 3, 4, 2]);
    }

    #[test]
    fn dead_nodes_come_last_and_never_lead() {
        let nodes = nodes(&[(false, 0, 0), (true, 5, 5), (true, 6, 6)]);
        assert_eq!(ids(&place(&plan(Replicas::Count(3), Leaders::Balanced), &nodes, NodeId(2), 1)), [2, 3, 1]);
        assert_eq!(ids(&place(&plan(Replicas::Count(2), Leaders::Balanced), &nodes, NodeId(2), 0)), [2, 3]);
        assert_eq!(ids(&place(&plan(Replicas::Count(3), Leaders::ClientLocal), &nodes, NodeId(1), 0))[0], 2);
    }

    #[test]
    fn named_nodes_keep_their_order() {
        let nodes = nodes(&[(true, 0, 0), (true, 5, 5), (true, 4, 6)]);
        let first = plan(names(&["c", "a", "unknown"]), Leaders::First);
        assert_eq!(ids(&place(&first, &nodes, NodeId(1), 1)), [3, 1]);
        assert_eq!(ids(&place(&plan(names(&["c", "b", "a"]), Leaders::Balanced), &nodes, NodeId(2), 1)), [1, 3, 2]);
        assert_eq!(ids(&place(&plan(names(&["c", "b", "a"]), Leaders::ClientLocal), &nodes, NodeId(2), 1)), [2, 3, 1]);
        assert_eq!(ids(&place(&plan(names(&["c", "a"]), Leaders::ClientLocal), &nodes, NodeId(2), 1)), [3, 1]);
        assert!(place(&plan(names(&["x"]), Leaders::First), &nodes, NodeId(1), 0).is_empty());
    }

    #[test]
    fn unknown_node_names_get_stand_ins() {
        let nodes = nodes(&[(true, 0, 9), (true, 0, 5), (true, 0, 1), (true, 0, 2)]);
        let stand_ins = |wanted: &[&str], current: &[u64]| {
            let current: Vec<NodeId> = current.iter().copied().map(NodeId).collect();
            let plan = plan(names(wanted), Leaders::First);
            match with_stand_ins(&plan, &nodes, &current).placement.clone() {
                Placement::Mirrored(Replicas::Nodes(names)) => names.join(" "),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(stand_ins(&["c", "a"], &[]), "c a");
        assert_eq!(stand_ins(&["a", "z"], &[1, 2, 3]), "a b", "one that has it already");
        assert_eq!(stand_ins(&["z", "a"], &[]), "a c", "else the one with the fewest copies");
        assert_eq!(stand_ins(&["x", "y"], &[2]), "b c");
        assert_eq!(stand_ins(&["u", "v", "w", "x", "y"], &[]), "c d b a");
    }

    #[test]
    fn many_declares_spread_leaders_and_their_successors() {
        let mut nodes = nodes(&[(true, 0, 0), (true, 0, 0), (true, 0, 0)]);
        let mut successors = std::collections::BTreeMap::new();
        for turn in 0..300 {
            let placed = place(&plan(Replicas::Count(3), Leaders::Balanced), &nodes, NodeId(1), turn);
            for node in &mut nodes {
                node.hosted += 1;
                node.led += usize::from(node.node == placed[0]);
            }
            *successors.entry((placed[0], placed[1])).or_insert(0) += 1;
        }
        assert!(nodes.iter().all(|n| n.led == 100), "{nodes:?}");
        assert_eq!(successors.len(), 6);
        assert!(successors.values().all(|&n| n == 50), "{successors:?}");
    }

    /// Four nodes in these zones.
    fn zoned(zones: [&'static str; 4]) -> Vec<Candidate<'static>> {
        let mut nodes = nodes(&[(true, 0, 0), (true, 0, 1), (true, 0, 2), (true, 0, 3)]);
        nodes.iter_mut().zip(zones).for_each(|(node, zone)| node.zone = zone);
        nodes
    }

    #[test]
    fn two_copies_share_a_zone_only_if_no_other_has_a_live_node() {
        let two = plan(Replicas::Count(2), Leaders::Balanced);
        let three = plan(Replicas::Count(3), Leaders::Balanced);
        let nodes = zoned(["x", "x", "y", "z"]);
        assert_eq!(ids(&place(&two, &nodes, NodeId(1), 0)), [1, 3]);
        assert_eq!(ids(&place(&three, &nodes, NodeId(1), 0)), [1, 3, 4]);
        let mut nodes = zoned(["x", "x", "y", "y"]);
        assert_eq!(ids(&place(&three, &nodes, NodeId(1), 0)), [1, 3, 2]);
        nodes[2].live = false;
        nodes[3].live = false;
        assert_eq!(ids(&place(&two, &nodes, NodeId(1), 0)), [1, 2]);
        assert_eq!(ids(&place(&two, &zoned(["x", "", "", "x"]), NodeId(1), 0)), [1, 2]);
    }

    /// The leader stays, and so does a copy that is alone in its zone.
    #[test]
    fn a_queue_moves_out_of_a_crowded_zone() {
        let at = |of: &[u64]| of.iter().map(|&n| NodeId(n)).collect::<Vec<_>>();
        let two = plan(Replicas::Count(2), Leaders::Balanced);
        let three = plan(Replicas::Count(3), Leaders::Balanced);
        assert_eq!(ids(&replace(&two, &zoned(["x", "x", "y", "z"]), &at(&[2, 1]))), [2, 3]);
        assert_eq!(ids(&replace(&three, &zoned(["x", "x", "y", "y"]), &at(&[1, 2, 4]))), [1, 2, 4]);
        assert_eq!(ids(&replace(&three, &zoned(["x", "x", "x", "y"]), &at(&[3, 2, 1]))), [3, 2, 4]);
        assert_eq!(ids(&replace(&two, &zoned(["x", "y", "y", "y"]), &at(&[1]))), [1, 2]);
    }

    #[test]
    fn a_queue_moves_no_more_than_it_must() {
        let nodes = nodes(&[(true, 0, 9), (true, 0, 1), (true, 0, 5), (true, 0, 0)]);
        let at = |of: &[u64]| of.iter().map(|&n| NodeId(n)).collect::<Vec<_>>();
        let cases: [(Plan, &[u64], &[u64]); 7] = [
            (plan(Replicas::Count(3), Leaders::Balanced), &[1], &[1, 4, 2]),
            (plan(Replicas::Count(2), Leaders::Balanced), &[3, 1, 2], &[3, 1]),
            (plan(Replicas::All, Leaders::Balanced), &[3, 1], &[3, 1, 4, 2]),
            (plan(names(&["b", "c"]), Leaders::Balanced), &[1, 3], &[3, 2]),
            (plan(names(&["b", "c"]), Leaders::First), &[1, 3], &[2, 3]),
            (plan(Replicas::Count(2), Leaders::Balanced), &[7], &[4, 2]),
            (Plan::unnamed(false), &[3, 1], &[3]),
        ];
        for (plan, current, expected) in cases {
            assert_eq!(ids(&replace(&plan, &nodes, &at(current))), expected, "{plan:?} from {current:?}");
        }
    }
}
