//! The conclusions that the monitor draws from the reports of a cluster.

use warren_replication::types::Process;

use super::*;
use crate::tests::process;

const MS: u64 = 1_000;
/// Enough observations for a symptom to persist, or to end.
const A_WHILE: usize = 10;

struct Cluster {
    reports: BTreeMap<Process, Report>,
    monitor: Monitor,
}

impl Cluster {
    /// Healthy nodes that the monitor has known for long.
    fn of(nodes: u64) -> Self {
        let report = |own: u64| {
            let peers = || (1..=nodes).filter(move |peer| *peer != own).map(NodeId);
            let paths = peers().map(|peer| (peer, Path::RoundTrip(MS))).collect();
            Report {
                sync: Some(2 * MS),
                tolerance: 40 * MS,
                paths,
                links: Some(peers().collect()),
                ..Report::default()
            }
        };
        let reports = (1..=nodes).map(|node| (process(node, 1), report(node))).collect();
        let mut cluster = Self { reports, monitor: Monitor::default() };
        assert_eq!(cluster.impaired_after(50), []);
        cluster
    }

    fn report(&mut self, node: u64) -> &mut Report {
        self.reports.get_mut(&process(node, 1)).unwrap()
    }

    fn set_path(&mut self, from: u64, to: u64, path: Path) {
        self.report(from).paths.insert(NodeId(to), path);
    }

    fn after(&mut self, observations: usize) -> Assessment {
        (0..observations).map(|_| self.monitor.observe(&self.reports)).last().unwrap()
    }

    fn impaired_after(&mut self, observations: usize) -> Vec<(u64, Impairment)> {
        self.after(observations).impaired.into_iter().map(|(process, it)| (process.node.0, it)).collect()
    }
}

#[test]
fn a_slow_disk_counts_once_it_persists_and_is_followed_by_a_recovery() {
    let mut cluster = Cluster::of(3);
    cluster.report(2).sync = Some(900 * MS);
    assert_eq!(cluster.impaired_after(5), []);
    assert_eq!(cluster.impaired_after(5), [(2, Impairment::SlowDisk)]);
    let symptom = Symptom::SlowDisk { sync: 900 * MS, usual: 2 * MS };
    assert_eq!(cluster.after(1).findings, [Finding { node: NodeId(2), symptom }]);
    cluster.report(2).sync = Some(2 * MS);
    assert_eq!(cluster.impaired_after(A_WHILE), [(2, Impairment::Recovering)]);
    assert_eq!(cluster.impaired_after(25), []);

    cluster.report(2).sync = Some(900 * MS);
    cluster.after(A_WHILE);
    cluster.report(2).sync = Some(2 * MS);
    assert_eq!(cluster.impaired_after(A_WHILE + 25), [(2, Impairment::Recovering)], "a relapse takes longer");
    assert_eq!(cluster.impaired_after(25), []);
}

#[test]
fn a_disk_stays_slow_when_one_of_the_two_others_is_gone() {
    let mut cluster = Cluster::of(3);
    cluster.report(2).sync = Some(900 * MS);
    cluster.reports.remove(&process(3, 1));
    assert_eq!(cluster.impaired_after(A_WHILE), [(2, Impairment::SlowDisk)]);
}

#[test]
fn no_node_is_impaired_if_most_are_slow_or_the_latency_is_tolerated() {
    for syncs in [[900, 900, 900], [900, 300, 2], [39, 1, 1], [150, 50, 50]] {
        let mut cluster = Cluster::of(3);
        (1..).zip(syncs).for_each(|(node, sync)| cluster.report(node).sync = Some(sync * MS));
        assert_eq!(cluster.impaired_after(100), [], "{syncs:?}");
    }
    for path in [Path::RoundTrip(500 * MS), Path::Lossy(30), Path::Silent] {
        let mut cluster = Cluster::of(5);
        cluster.reports.values_mut().flat_map(|report| report.paths.values_mut()).for_each(|it| *it = path);
        assert_eq!(cluster.impaired_after(100), [], "{path:?}");
    }
}

#[test]
fn a_node_with_bad_connections_to_most_others_is_impaired_and_they_are_not() {
    let cases = [
        (Path::RoundTrip(200 * MS), Impairment::SlowNetwork),
        (Path::Lossy(30), Impairment::SlowNetwork),
        (Path::DropsLargePackets, Impairment::CutOff),
        (Path::Silent, Impairment::CutOff),
    ];
    for (path, impairment) in cases {
        let mut cluster = Cluster::of(3);
        // Its own report shows nothing.
        [1, 2].into_iter().for_each(|other| cluster.set_path(other, 3, path));
        assert_eq!(cluster.impaired_after(A_WHILE), [(3, impairment)]);
        let assessment = cluster.after(1);
        assert!(assessment.findings.iter().all(|finding| finding.node == NodeId(3)), "{assessment:?}");
        assert_eq!(assessment.better_leaders(process(3, 1)), [NodeId(1), NodeId(2)]);
        assert_eq!(assessment.better_leaders(process(1, 1)), []);
    }
}

#[test]
fn a_node_that_drops_datagrams_itself_is_not_a_network_fault() {
    let mut cluster = Cluster::of(3);
    for (from, to) in [(1, 2), (2, 1), (3, 2)] {
        cluster.set_path(from, to, Path::Lossy(30));
    }
    cluster.report(2).has_gossip_backlog = true;
    assert_eq!(cluster.after(A_WHILE).findings, []);
    cluster.report(2).has_gossip_backlog = false;
    assert_eq!(cluster.impaired_after(A_WHILE), [(2, Impairment::SlowNetwork)]);
}

#[test]
fn a_blocked_replication_port_is_named() {
    let mut cluster = Cluster::of(3);
    cluster.report(1).links = Some(BTreeSet::new());
    assert_eq!(cluster.impaired_after(A_WHILE), [(1, Impairment::CutOff)]);
    let symptom = Symptom::Unreachable { peer: NodeId(2), port: Port::Replication };
    assert_eq!(cluster.after(1).findings[0], Finding { node: NodeId(1), symptom });
}

#[test]
fn one_cut_link_impairs_no_node_but_moves_the_catalog_to_the_third() {
    let mut cluster = Cluster::of(3);
    cluster.set_path(1, 2, Path::Silent);
    let assessment = cluster.after(A_WHILE);
    assert!(assessment.impaired.is_empty());
    assert_eq!(assessment.apart, [(NodeId(1), NodeId(2)), (NodeId(2), NodeId(1))].into());
    assert_eq!(assessment.better_leaders(process(1, 1)), [NodeId(3)]);
    assert_eq!(assessment.better_leaders(process(3, 1)), []);
}

#[test]
fn a_node_is_down_if_it_alone_stays_without_a_lease() {
    let mut cluster = Cluster::of(3);
    cluster.report(1).lease_gap = MAX_LEASE_GAP - 1;
    assert_eq!(cluster.impaired_after(A_WHILE), []);
    cluster.report(1).lease_gap = MAX_LEASE_GAP;
    assert_eq!(cluster.impaired_after(1), [(1, Impairment::Down)]);

    let mut cluster = Cluster::of(3);
    cluster.reports.values_mut().for_each(|report| report.lease_gap = MAX_LEASE_GAP);
    assert_eq!(cluster.impaired_after(100), []);
}

#[test]
fn a_restarted_node_gets_time_to_connect() {
    let mut cluster = Cluster::of(3);
    let report = cluster.reports.remove(&process(3, 1)).unwrap();
    cluster.reports.insert(process(3, 2), Report { links: Some(BTreeSet::new()), ..report });
    assert_eq!(cluster.impaired_after(2 * A_WHILE), []);
    assert_eq!(cluster.impaired_after(A_WHILE), [(3, Impairment::CutOff)]);
}
