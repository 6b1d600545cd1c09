//! The conclusions that the monitor draws from the reports of a cluster.

use warren_types::Process;

use super::*;
use crate::tests::process;

const MS: Duration = Duration::from_millis(1);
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

    fn set_delay(&mut self, node: u64, longest: Duration, recurring: Duration) {
        self.report(node).scheduling = SchedulingDelay { longest, recurring };
    }

    /// Gives node 3 a slow disk, no lease, and such paths.
    fn disturb(&mut self, path: Path) {
        self.report(3).sync = Some(900 * MS);
        self.report(3).lease_gap = MAX_LEASE_GAP;
        self.set_path(1, 3, path);
        self.set_path(2, 3, path);
    }

    fn after(&mut self, observations: usize) -> Assessment {
        (0..observations).map(|_| self.monitor.observe(&self.reports, Monitor::PERIOD)).last().unwrap()
    }

    /// One observation by node 1, this long after its last.
    fn after_pause(&mut self, elapsed: Duration) -> Assessment {
        let observed_time = self.report(1).scheduling.observed_time(elapsed);
        self.monitor.observe(&self.reports, observed_time)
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
        (1..).zip(syncs).for_each(|(node, sync)| cluster.report(node).sync = Some(Duration::from_millis(sync)));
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
fn a_slow_node_leads_the_catalog_if_it_reaches_more_nodes() {
    let starve_all = |cluster: &mut Cluster| (1..=3).for_each(|node| cluster.set_delay(node, 500 * MS, 500 * MS));
    let slow_the_disk = |cluster: &mut Cluster| cluster.report(3).sync = Some(900 * MS);
    for slow_down in [starve_all, slow_the_disk] {
        let mut cluster = Cluster::of(3);
        slow_down(&mut cluster);
        cluster.report(1).links = Some([NodeId(3)].into());
        assert_eq!(cluster.after(100).better_leaders(process(1, 1)), [], "leases need no replication link");
        cluster.set_path(1, 2, Path::Silent);
        let assessment = cluster.after(100);
        assert_eq!(assessment.better_leaders(process(1, 1)), [NodeId(3)]);
        assert_eq!(assessment.better_leaders(process(3, 1)), []);
    }
}

#[test]
fn a_node_is_down_if_it_alone_stays_without_a_lease() {
    let mut cluster = Cluster::of(3);
    cluster.report(1).lease_gap = MAX_LEASE_GAP - Duration::from_secs(1);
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

const BAD_PATHS: [Path; 4] =
    [Path::RoundTrip(Duration::from_secs(2)), Path::Lossy(60), Path::DropsLargePackets, Path::Silent];

#[test]
fn starvation_of_all_nodes_is_named_and_moves_nothing() {
    for path in BAD_PATHS {
        let mut cluster = Cluster::of(3);
        (1..=3).for_each(|node| cluster.set_delay(node, 2_000 * MS, 1_000 * MS));
        cluster.disturb(path);
        let assessment = cluster.after(80);
        let starved = |node| Finding { node: NodeId(node), symptom: Symptom::Starved { delay: 1_000 * MS } };
        assert_eq!(assessment.findings, [1, 2, 3].map(starved), "{path:?}");
        assert!(assessment.impaired.is_empty() && assessment.apart.is_empty(), "{assessment:?}");
        assert_eq!(assessment.better_leaders(process(3, 1)), []);
    }
}

#[test]
fn a_first_pause_is_no_symptom_before_or_after_it_is_reported() {
    for path in BAD_PATHS {
        let mut cluster = Cluster::of(3);
        cluster.disturb(path);
        for _ in 0..20 {
            cluster.report(3).overdue += Monitor::PERIOD;
            assert_eq!(cluster.after(1).findings, [], "{path:?}");
        }
        cluster.report(3).overdue = Duration::ZERO;
        cluster.set_delay(3, 20 * Monitor::PERIOD, MS);
        assert_eq!(cluster.after(25).findings, [], "{path:?}");
    }
}

#[test]
fn a_node_at_its_cpu_quota_has_no_symptom() {
    let mut cluster = Cluster::of(3);
    cluster.set_delay(1, 190 * MS, 180 * MS);
    cluster.report(1).sync = Some(45 * MS);
    cluster.set_path(2, 1, Path::RoundTrip(190 * MS));
    cluster.set_path(3, 1, Path::RoundTrip(90 * MS));
    assert_eq!(cluster.after(1_000).findings, []);
}

#[test]
fn a_starved_node_is_impaired_only_among_healthy_ones() {
    let mut cluster = Cluster::of(3);
    cluster.set_delay(3, 900 * MS, 800 * MS);
    cluster.set_delay(2, 300 * MS, MS);
    assert_eq!(cluster.impaired_after(100), []);
    cluster.set_delay(2, 50 * MS, MS);
    assert_eq!(cluster.impaired_after(A_WHILE), [(3, Impairment::Starved)]);
    assert_eq!(cluster.after(1).findings.len(), 1);
    assert!(Impairment::Starved.is_serving());
}

#[test]
fn a_busy_machine_only_postpones_the_verdict_on_a_real_fault() {
    let cases = [(Path::RoundTrip(300 * MS), Impairment::SlowNetwork), (Path::Silent, Impairment::CutOff)];
    for (path, impairment) in cases {
        let mut cluster = Cluster::of(3);
        cluster.set_delay(1, 350 * MS, 150 * MS);
        cluster.set_delay(3, 150 * MS, 150 * MS);
        cluster.set_path(1, 3, path);
        cluster.set_path(2, 3, path);
        assert!((0..30).all(|_| cluster.after(1).apart.is_empty()), "one link is judged before the other");
        assert_eq!(cluster.impaired_after(1), [(3, impairment)]);
        cluster.set_delay(3, 9_000 * MS, 50 * MS);
        assert_eq!(cluster.impaired_after(25), [(3, impairment)], "a pause does not end the verdict");
    }
    let mut cluster = Cluster::of(3);
    cluster.set_delay(2, 200 * MS, 150 * MS);
    cluster.report(2).sync = Some(100 * MS);
    assert_eq!(cluster.impaired_after(2 * A_WHILE), [(2, Impairment::SlowDisk)]);
}

#[test]
fn a_starved_observer_excuses_a_fault_for_eight_times_the_delay_of_both_ends() {
    let mut cluster = Cluster::of(3);
    let pause = 1_400 * MS;
    (1..=3).for_each(|node| cluster.set_delay(node, pause, pause));
    cluster.set_path(1, 3, Path::Silent);
    for _ in 0..16 {
        assert!(cluster.after_pause(pause).severed.is_empty());
    }
    let verdict = (0..A_WHILE).map(|_| cluster.after_pause(pause)).last().unwrap();
    assert!(verdict.severed.contains(&(NodeId(1), NodeId(3))), "{verdict:?}");
}

#[test]
fn a_single_pause_of_the_observer_does_not_age_the_symptoms_of_others() {
    let mut cluster = Cluster::of(3);
    cluster.set_delay(2, 1_000 * MS, MS);
    cluster.set_path(2, 3, Path::Silent);
    cluster.after(1);
    cluster.set_delay(1, 60_000 * MS, MS);
    cluster.after_pause(60_000 * MS);
    assert_eq!(cluster.after(2 * A_WHILE).findings, []);
}

#[test]
fn durations_are_gossiped_as_plain_numbers() {
    let report = Report {
        sync: Some(2 * MS),
        tolerance: 40 * MS,
        lease_gap: lease_gap(1_001 * MS),
        scheduling: SchedulingDelay { longest: 3 * MS, recurring: MS },
        ..Report::default()
    };
    let json = concat!(
        r#"{"sync":2000,"tolerance":40000,"lease_gap":2,"has_gossip_backlog":false,"#,
        r#""scheduling":{"longest":3000,"recurring":1000},"paths":{}}"#,
    );
    assert_eq!(serde_json::to_string(&report).unwrap(), json);
    assert_eq!(serde_json::from_str::<Report>(json).unwrap(), report);
    assert_eq!(serde_json::from_str::<Report>(r#"{"sync":null}"#).unwrap(), Report::default());
    assert_eq!(serde_json::from_str::<Report>("{}").unwrap(), Report::default());

    let json = r#"{"round-trip":1000}"#;
    assert_eq!(serde_json::to_string(&Path::RoundTrip(MS)).unwrap(), json);
    assert_eq!(serde_json::from_str::<Path>(json).unwrap(), Path::RoundTrip(MS));
}
