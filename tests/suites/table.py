"""All suites: their purpose, prerequisites and commands, and whether `make test`, `make test-all` or `make soak` runs them.

Commands run in Bash, in the root of the repository. They can use Make's variables, and these:

    $WARREN   the binary, if the suite runs after `build` or `dist-build`
    $PYTHON   the interpreter with the packages in tests/requirements.txt, if the suite needs `python`
    "$@"      the words of OPTIONS
    $FILTER   FILTER, for commands that select their tests themselves
"""

import dataclasses


@dataclasses.dataclass(frozen=True)
class Suite:
    """Commands that run in order until one fails."""

    name: str
    purpose: str
    # Groups of packages in deploy/prerequisites.sh, separated by spaces.
    needs: str
    commands: list[str]
    environment: dict[str, str] = dataclasses.field(default_factory=dict)
    # The suites that build its programs.
    after: tuple[str, ...] = ("build",)
    # A lane of scheduler.py.
    lane: str = "timed"
    # The variables that shorten a suite of `make soak` when it runs in a slice. The caller's values take precedence.
    in_slice: dict[str, str] = dataclasses.field(default_factory=dict)


def python(script: str) -> str:
    return f'"$PYTHON" tests/{script} "$@"'


def pytest(*tests: str) -> str:
    """Runs files below `tests`, which may be patterns, or classes such as `resources/panics.py::Supervision`."""
    return " ".join([PYTEST, *(f"tests/{test}" for test in tests)])


def cargo(name: str, purpose: str, *commands: str, needs: str = "", lane: str = "cargo") -> Suite:
    """A suite that needs the Rust toolchain but not the binary."""
    return Suite(name, purpose, f"build {needs}", list(commands), after=(), lane=lane)


def recording(name: str, purpose: str, *arguments: str, needs: str = "python") -> Suite:
    return Suite(name, purpose, needs, [f'tests/support/record.sh {it} "$@"' for it in arguments], after=())


# Another package selection would change features, and so recompile the shared dependencies.
CARGO_TEST = "deploy/cargo.sh test --profile quick --locked --workspace"
OPTIMIZED_TEST = "deploy/cargo.sh test --profile dist --locked"
RUST_ARGUMENTS = '${FILTER:+"$FILTER"} "$@"'
PYTEST_ARGUMENTS = '${FILTER:+-k "$FILTER" --allow-empty} "$@"'
PYTEST = f'"$PYTHON" -m pytest {PYTEST_ARGUMENTS}'
COMPILE_TESTS = "deploy/build.sh --tests --message-format json-render-diagnostics"
CLIPPY = "deploy/cargo.sh clippy --locked --workspace --all-targets -- --deny warnings"
EARLIER = '$(tests/upgrade/earlier.sh "${FROM:-0.5.0}")'
MESSAGES = '--messages "${MESSAGES:-20000}"'
LINKS = "python3 -m tests.docs.links"
CHAOS = 'tests/support/own_network.sh "$WARREN" drill chaos --shrink 0'
DELIVERY_DRILL = '"$CARGO_TARGET_DIR/quick/warren-delivery-drill" drill --warren "$WARREN" --seed "${SEED:-1}"'
WITH_PROGRAMS = ("build", "test-programs")
# By default a node gets its share of the cores, which may be one. The Rust tests cover that case.
TWO_THREADS = {"WARREN_NODE__THREADS": "2"}
SEAWEEDFS = {"S3_SERVER": "seaweedfs"}


def simulate(seeds: str) -> str:
    return (f'env "WARREN_SEEDS={seeds}" ${{MINUTES:+"WARREN_MINUTES=$MINUTES"}} {CARGO_TEST} --test sim '
            "-- the_promises disturbances partitions_keep --nocapture --test-threads 1")


# The scheduler runs each test binary that this suite compiles as a job of its own.
RUST_TESTS = cargo("rust-tests", "Rust unit tests, simulations and clusters of processes", COMPILE_TESTS, needs="python rust")
# The scheduler leaves this binary to the suite `client-library`, because it starts database servers.
DATABASE_BINARY = "tests/delivery-drill --test library"
SPRING = Suite("spring", "The Spring starter and Spring AMQP with Spring Boot 3", "java",
               ['client/spring/test.sh "$WARREN" "$CARGO_TARGET_DIR/quick/examples/shop" ${SOAK:+--soak}'], after=WITH_PROGRAMS)
DELIVERY = Suite("delivery", "Each committed row has one effect while processes are killed (TIME=10s, SEED=1)", "python delivery", [
    DELIVERY_DRILL + ' --time "${TIME:-10s}" --cut-commits',
    DELIVERY_DRILL + ' --time "${TIME:-10s}" --cut-commits --database mariadb',
    DELIVERY_DRILL + " --time 3s --database sqlite",
    pytest("outbox/test_relay.py")], after=WITH_PROGRAMS)
KAFKA_MIGRATION = Suite("kafka-migration", "warren migrate from Kafka 4.1 under load, while it and a node are killed", "python kafka",
                        [pytest("kafka/migration.py")])
ARCHIVE = Suite("archive", "Archiving to moto's S3 server: offloaded backlogs, restores to a time, and faults of the bucket",
                "python drills", [pytest("archive/test_*.py")])
FUZZ = cargo("fuzz", "Fuzz the parsers of client input (TIME=4s per target; OPTIONS=targets)",
             'fuzz/fuzz.sh "${TIME:-4s}" "$@"', lane="timed")

# The suites for newcomers, which need no JVM, browser, LDAP or database server. Within a lane, suites start in this order, so the longest come
# first. The Rust tests include backups and restores, and the manual's examples cover the four modes and a failover drill.
TEST = [
    RUST_TESTS,
    Suite("manual", "The documentation's links, and the examples of README.md and docs/getting-started/modes.md", "python manual",
          [LINKS, pytest("docs/test_*.py")]),
    Suite("conversions", "Publish with each protocol, consume with each, and compare with docs/reference/conversions.md", "python proton",
          [pytest("conversions/matrix.py", "conversions/mqtt_routes.py")], TWO_THREADS),
    Suite("releases", "The data directories and backups of earlier releases", "python", [python("upgrade/released.py")], TWO_THREADS),
]

# `make test-all` runs these too.
FURTHER_TESTS = [
    cargo("format", "Formatting of the Rust code", "deploy/cargo.sh fmt --all --check", lane="first"),
    Suite("runner", "The test runner, the installation of prerequisites, and the checks of counts and releases", "python", [pytest("suites/test_*.py", "versus/test_recorded.py")], after=(), lane="first"),
    cargo("doctests", "The examples in the API documentation", f"{CARGO_TEST} --doc --no-fail-fast"),
    cargo("lint", "Clippy and ruff; warnings are errors", CLIPPY, '"$PYTHON" -m ruff check', needs="python"),
    SPRING,
    Suite("queues", "Queues, streams, limits, TLS and tenants over AMQP 0-9-1 (MESSAGES=20000)", "python", [
        pytest("queues/test_amqp.py"),
        pytest("queues/test_recent_features.py", "resources/test_guards.py", "resources/test_hostile.py",
               "queues/test_queues.py", "queues/test_exits.py", "queues/test_deleted_sources.py", "queues/test_resending.py",
               "security/test_tls.py", "remote/test_standby.py", "security/test_tenants.py"),
        python(f"queues/streams.py {MESSAGES}"),
        pytest("queues/test_partitions.py"),
        pytest("queues/test_backlogs.py", "queues/test_moves.py", "queues/test_policy_matching.py", "queues/test_semantics.py"),
        pytest("queues/test_explain.py", "queues/test_no_ack.py"),
        python("queues/scheduled.py"),
        pytest("security/test_http.py", "security/test_cluster_secret.py"),
        pytest("resources/panics.py::Supervision"),
        python("resources/kept.py"),
        python("resources/full_disk.py"),
        python("resources/spilling.py")], TWO_THREADS),
    Suite("failover", "Cluster formation and failover (MESSAGES=20000)", "python drills", [
        pytest("queues/test_groups.py", "queues/test_selectors.py"),
        pytest("replication/outdated_node.py", "replication/starvation.py::Starvation"),
        pytest("replication/stale_evidence.py", "replication/stop_hook.py", "replication/founders.py"),
        pytest("replication/partial_failures.py", "replication/remedies.py::Returns"),
        pytest("replication/diagnoses.py::Checks"),
        python("replication/forming.py"),
        python("replication/loopback.py"),
        python("replication/api_connections.py"),
        python("migration/rabbitmq_server.py"),
        python("replication/damaged_table.py"),
        python(f"replication/failover.py {MESSAGES}"),
        python(f"replication/failover.py {MESSAGES} --kill-all"),
        python(f"replication/mirrored.py {MESSAGES}"),
        python("replication/synchronizing.py"),
        python("replication/moving.py --messages 2000"),
        python("replication/lagging.py"),
        python("replication/reshape.py"),
        python("replication/haproxy.py")], TWO_THREADS),
    Suite("memory", "One node within a memory limit of 256 MiB", "python", [pytest("memory/test_*.py")]),
    Suite("page", "Lints and browser tests of the management page (PICTURES=screenshot directory)", "page",
          ['tests/page/check.sh ${FILTER:+"--test-name-pattern=$FILTER"} "$@"']),
    Suite("remote", "Shovels, federation and sites", "python", [
        python("remote/shovel.py --messages 2000"),
        python("remote/federation.py"),
        pytest("remote/test_federation_objects.py", "remote/test_stream_shovels.py", "remote/test_unroutable.py"),
        python("remote/sites.py"),
        python("remote/site_queues.py"),
        python("remote/links.py")], TWO_THREADS),
    Suite("chaos", "One seed of the chaos drill, and the fixed schedules in tests/chaos", "drills", [
        f"{CHAOS} --seed 142 --topology three-nodes --workloads queues,idle,large,features,limits,stomp,amqp10,stream,kafka,mqtt",
        f'for schedule in tests/chaos/*.toml; do {CHAOS} --replay "$schedule"; done'], lane="last"),
    Suite("authorization", "Every route and protocol operation with every tag and permission, in own and foreign vhosts", "python",
          [python("authorization/protocols/run.py"), python("authorization/run.py")]),
    ARCHIVE,
    DELIVERY,
    Suite("client-library", "The Rust client library against a cluster, MariaDB and Redis", "build delivery",
          [f"{CARGO_TEST} --test library -- {RUST_ARGUMENTS}", f"{CARGO_TEST} --lib -- --ignored redis::tests::"],
          after=("build", "test-binaries")),
    Suite("authentication", "The LDAP and HTTP backends, and a comparison with RabbitMQ 4.2's recording", "python ldap",
          [python("authentication/compare.py"), pytest("authentication/test_backends.py", "authentication/test_protocols.py")]),
    Suite("drill", "A selection of failure drills", "drills", [
        '"$WARREN" drill kill-leader kill-partitioned freeze-leader rolling-restart slow-mirror full-disk clock-jump --before 1s',
        '"$WARREN" drill kill-leader --before 1s --policy deploy/primary-backup.toml',
        '"$WARREN" drill fall-behind --before 1s --policy deploy/async.toml',
        '"$WARREN" drill kill-leader --before 1s --witness --policy deploy/witness.toml']),
    Suite("conformance-recorded", "Compare with the recordings of RabbitMQ 3.10 and 4.2 (OPTIONS=theme/case)", "python rabbitmqadmin",
          [python("conformance/run.py")]),
    Suite("differential-method", "The generator and the comparison of the suite differential, with an injected difference", "python",
          [pytest("differential/test_method.py")]),
    Suite("generated-method", "The generator and the oracle of the suite soak-generated, without a cluster", "python",
          [pytest("generated/test_*.py")], after=()),
    Suite("ctl", "rabbitmqctl and its siblings, and a comparison with the recordings of RabbitMQ's", "python", [pytest("ctl/test_*.py")]),
    Suite("edges", "Every number in options and links, at its edges; a node that lists only itself", "python", [
        pytest("edges/test_*.py"),
        "tests/support/own_network.sh " + pytest("edges/only_itself.py")]),
    Suite("cli", "The warren command: local clusters, and confirmations on a terminal", "python", [pytest("cli/test_*.py")]),
    Suite("kafka", "Kafka's protocol with confluent-kafka, and a comparison with Kafka 4.1's recording", "python", [pytest("kafka/test_*.py")]),
    KAFKA_MIGRATION,
    Suite("stream", "The stream protocol with rstream, and a comparison with RabbitMQ 4.2's recording", "python",
          [python("stream/conformance.py"), pytest("stream/test_*.py")], TWO_THREADS),
    Suite("mqtt", "The normative statements of MQTT 3.1.1 and 5, and Paho while a node is killed", "python",
          [python("mqtt/conformance.py"), pytest("mqtt/test_*.py")], TWO_THREADS),
    Suite("stomp", "STOMP with stomp.py, and a comparison with RabbitMQ 4.2's recording", "python",
          [python("stomp/conformance.py"), pytest("stomp/test_server.py", "stomp/test_order.py", "stomp/test_failover.py")], TWO_THREADS),
    Suite("amqp10", "AMQP 1.0 with Qpid Proton, and a comparison with RabbitMQ 4.2's recording", "python proton", [
        python("amqp10/conformance.py"),
        pytest("amqp10/test_server.py", "amqp10/test_jms.py", "amqp10/test_logins.py", "amqp10/test_copies.py",
               "amqp10/test_bench.py", "amqp10/shovels.py::WithWarren"),
        python("amqp10/failover.py proton")], TWO_THREADS),
    Suite("shared-log", "Random writes to a stream and reads through every protocol, against a model (SEEDS=0-4 ROUNDS=1)", "python",
          [pytest("shared_log/test_model.py")], TWO_THREADS),
    Suite("modes", "Every feature in every mode, every change of mode, and links under faults", "python proton",
          [pytest("modes/table.py", "modes/changes.py", "modes/faults.py")], TWO_THREADS),
    Suite("alerts", "The Prometheus configuration and alert rules", "promtool",
          ["promtool check config deploy/monitoring/prometheus.yml", "promtool test rules tests/alerts/outages.yml"], after=()),
]

ALL_TESTS = [*TEST, *FURTHER_TESTS]

SOAK = [
    Suite("packages", "Build the files of a release; install, upgrade, drill and remove them on bare Debian systems", "deb packages",
          ["tests/packages/build_and_install.sh"], after=WITH_PROGRAMS),
    Suite("deployed-drills", "`warren drill --node` in every mode, against two sites of packaged nodes", "python deb packages nftables",
          [f'tests/drills/on_packages.sh {PYTEST_ARGUMENTS} tests/drills/deployed.py'], after=WITH_PROGRAMS),
    Suite("drop-in", "Build both images without a container engine, and run setups written for RabbitMQ's image", "python packages",
          [f'tests/drop_in/in_namespaces.sh {PYTEST_ARGUMENTS} tests/drop_in/test_*.py']),
    Suite("docker", "Both images and the Compose file on Docker; skipped without an engine", "python",
          [pytest("drop_in/on_docker.py")]),
    Suite("migration", 'Migrate from RabbitMQ 3.10, and run it as a site (installs it; OPTIONS="--queues 1000")', "python",
          ['tests/migration/from_rabbitmq.sh "$@"']),
    Suite("link-replacement", "Replace each end of each kind of link under load: RabbitMQ 3.10 and 4.2 by Warren, and back (needs micromamba)",
          "python", [f'tests/remote/replacement.sh {PYTEST_ARGUMENTS}'], TWO_THREADS),
    Suite("differential", 'Random programs on Warren and on RabbitMQ 4.2 (needs micromamba; PROGRAMS=3000, OPTIONS="--seed 1")', "python",
          ['tests/differential/run.sh --programs "${PROGRAMS:-3000}" "$@"'], in_slice={"PROGRAMS": "300"}),
    Suite("manifests", "Check the Helm chart, manifests and Compose files with their own tools, and run the chart (needs micromamba)",
          "python packages", ["tests/drop_in/manifests.sh"]),
    Suite("clients", "Third-party clients: Python, Rust, Node, Go, Java, PHP, Ruby, Celery, amqp-tools (OPTIONS=names)", "build clients",
          ['built=$(tests/clients/build.sh); "$built/venv/bin/python3" tests/clients/run.py "$built" "$@"']),
    Suite("outbox-examples", "The outbox examples in Python, Go and Node, with the standalone relay", "python delivery examples",
          [pytest("outbox/examples.py")], after=WITH_PROGRAMS),
    Suite("outbox-databases", "The relay on PostgreSQL, PgBouncer, MariaDB and MySQL: faults, and 200,000 rows (needs micromamba)",
          "python delivery", [pytest("outbox/deployments.py")], after=WITH_PROGRAMS),
    Suite("new-project", "The first program of docs/applications/rust.md, in a project outside the repository", "build",
          ['tests/delivery-drill/new-project.sh "$WARREN"']),
    dataclasses.replace(cargo("soak-simulations", "The simulations with many seeds (SEEDS=20000)",
                              f"WARREN_SEEDS=$((${{SEEDS:-20000}} / 2)) {CARGO_TEST} --lib -- sim::", simulate("${SEEDS:-20000}")),
                        in_slice={"SEEDS": "2000"}),
    cargo("soak-busy", "Membership keeps its leader beside eight busy threads",
          f"{CARGO_TEST} --test cluster -- --ignored a_busy_machine"),
    Suite("soak-starvation", 'Three nodes serve, and seven start, beside 50 busy threads (MINUTES=30, OPTIONS="--threads 20")', "python",
          [python('replication/busy_machine.py --minutes "${MINUTES:-30}"')], lane="last", in_slice={"MINUTES": "2"}),
    Suite("soak-memory", "Three nodes with 512 MiB under many queues, fan-outs and crowds of each protocol (SCALE=1 SIZE=2000000 LIMIT=512)",
          "python", [pytest("memory/matrix.py", "memory/publishers.py", "memory/definitions.py")], in_slice={"SCALE": "0.5"}),
    Suite("soak-churn", "A year of short-lived objects in every protocol leaves nothing behind (SCALE=1, OPTIONS=workloads)", "build python",
          [python('churn/run.py --scale "${SCALE:-1}"')], in_slice={"SCALE": "0.2"}),
    Suite("membership-simulation", 'Real Raft, gossip and leases in virtual time (SEEDS=300, OPTIONS="--seed 1 --log")', "build",
          ['tests/membership-simulation/run.sh "$@"'], in_slice={"SEEDS": "4"}),
    Suite("soak-generated", 'Random workloads and faults, judged by the manual (SEEDS=40 MINUTES=60, OPTIONS="--seed 1")', "python drills",
          [python('generated/run.py --seeds "${SEEDS:-40}" --minutes "${MINUTES:-60}"')], in_slice={"SEEDS": "1"}),
    Suite("node-simulation", 'The same in virtual time, with faults of networks, disks and clocks (SEEDS=60, OPTIONS="--seed 1")',
          "build python", ['tests/generated/simulate.sh "$@"'], in_slice={"SEEDS": "1"}),
    Suite("instruction-counts", "Instructions, allocations and system calls per message stay within their records (OPTIONS=--record)",
          "python valgrind", [python("versus/instructions.py --only many --check")], lane="last"),
    Suite("soak-panics", "A panic in each supervised task and thread", "python", [pytest("resources/panics.py::EveryTask")]),
    Suite("soak-edges", "The edges of policies and queue arguments, and of each option alone (ONLY=replication selects options by prefix)", "python",
          [pytest("edges/policies.py", "edges/one_by_one.py")], in_slice={"ONLY": "replication"}),
    cargo("soak-store", "The store with every injected fault", f"WARREN_FAULTS=all {CARGO_TEST} --test suite -- faults::", needs="rust"),
    Suite("soak-joining", "Clusters that scripts build, restart and reset, as processes and in containers", "python packages",
          [pytest("ctl/joining.py"), "tests/drop_in/in_namespaces.sh tests/drop_in/joining.py"]),
    Suite("soak-installers", "Clusters in the patterns of kolla-ansible, openstack-helm and Bitnami's chart", "python packages",
          [f'tests/drop_in/in_namespaces.sh {PYTEST_ARGUMENTS} tests/drop_in/installers.py']),
    Suite("partial-failures", "Each partial failure on each role, with three nodes, five nodes and a pair (TOPOLOGIES=…)", "python drills",
          [pytest("replication/remedies.py::SlowDisks"),
           pytest("replication/diagnoses.py::Starvation", "replication/starvation.py::Pauses"),
           ("for topology in ${TOPOLOGIES:-three-nodes five-nodes primary-backup}; do "
           f'{CHAOS} --partial-failures --topology "$topology" --workloads idle; done')], in_slice={"TOPOLOGIES": "three-nodes"}),
    Suite("soak-chaos", "The chaos drill with many seeds, and with upgrades (SEEDS=20, FROM=release or commit)", "drills",
          ['"$WARREN" drill chaos --seeds "${SEEDS:-20}"',
           f'earlier={EARLIER}; "$WARREN" drill chaos --seeds $(((${{SEEDS:-20}} + 6) / 7)) --upgrade-from "$earlier"'],
          in_slice={"SEEDS": "2"}),
    dataclasses.replace(ARCHIVE, name="soak-archive", purpose="The suite archive against SeaweedFS (needs micromamba)",
                        environment=SEAWEEDFS | TWO_THREADS),
    Suite("archive-capacity", "Ten times the disk in a plain queue (BACKLOG_MB=10000) and a ranked one (DISK_MB=1000); needs micromamba",
          "python", [python('archive/capacity.py --backlog-mb "${BACKLOG_MB:-10000}"'),
                     python('archive/capacity.py --disk-mb "${DISK_MB:-1000}" --ranked --memory-mib 400')],
          SEAWEEDFS, in_slice={"BACKLOG_MB": "3000", "DISK_MB": "300"}),
    Suite("archive-restores", "Restores after lost disks, rollbacks, stalls and wrong clocks, from 0.5.0's buckets, and of 2,000 queues", "python drills",
          ['earlier=${BEFORE:-$(tests/upgrade/earlier.sh 0.5.0)}; BEFORE=$earlier ' + pytest("archive/disasters.py")],
          TWO_THREADS),
    Suite("archive-chaos", "The chaos drill with archived queues, faults of the bucket, disasters, and restores (SEEDS=20 STEPS=25)", "drills",
          ['"$WARREN" drill chaos --workloads archive,queues,idle --seeds "${SEEDS:-20}"',
           '"$WARREN" drill chaos --disasters --seeds "${SEEDS:-20}" --steps "${STEPS:-25}"'], in_slice={"SEEDS": "2", "STEPS": "8"}),
    Suite("jms", "Qpid JMS against the recording of Artemis, and under Spring while nodes are killed", "python java",
          [python("jms/run.py cases"), python("jms/run.py spring")], TWO_THREADS),
    Suite("kafka-exactly-once", "Kafka Streams, the Java client's transactions, and Kafka's tools for groups", "python kafka",
          [pytest("kafka/exactly_once.py")]),
    dataclasses.replace(KAFKA_MIGRATION, name="soak-kafka-migration", environment={"SOAK": "1"},
                        commands=[pytest("kafka/migration.py", "kafka/tiered_migration.py")],
                        purpose="The suite kafka-migration with three Kafka nodes, one of which is killed, and with tiered storage"),
    Suite("kafka-mirror-maker", "MirrorMaker 2 from Kafka 4.1 under load, and Kafka Connect in a failover", "python kafka",
          [pytest("kafka/mirror_maker.py"), pytest("kafka/connect.py")]),
    Suite("kafka-drill", 'Histories of Kafka clients under kills, freezes and partitions (OPTIONS="--faults 30 --seed 2")', "python drills",
          [python("kafka/drill.py")]),
    Suite("mqtt-drill", """MQTT's guarantees under kills, freezes and partitions (OPTIONS="--faults 30 --seed 2")""", "python",
          [python("mqtt/drill.py")], TWO_THREADS),
    Suite("mqtt-differential", 'Random programs on Warren and on Mosquitto (PROGRAMS=1000, OPTIONS="--seed 1")', "python mqtt",
          [python('mqtt/differential/run.py --programs "${PROGRAMS:-1000}"')], TWO_THREADS, in_slice={"PROGRAMS": "20"}),
    Suite("soak-kafka-differential", "Random programs on Warren and on a running Kafka 4.1 (PROGRAMS=1000)", "python kafka",
          [python('kafka/differential/run.py --programs "${PROGRAMS:-1000}"')], in_slice={"PROGRAMS": "10"}),
    Suite("upgrade", "A rolling upgrade and a rollback (FROM=release or commit, or BEFORE=path of a binary)", "python",
          [f"earlier=${{BEFORE:-{EARLIER}}}; " + python('upgrade/released.py --upgrade "$earlier"')]),
    Suite("upgrade-delivery", "An upgrade from 0.5.0 with crashes, while an outbox fills a queue that is offloaded to a bucket", "python delivery",
          ["earlier=$(tests/upgrade/earlier.sh 0.5.0); relay=$(tests/upgrade/earlier.sh 0.5.0 warren-relay); "
           "BEFORE=$earlier RELAY_BEFORE=$relay " + pytest("upgrade/under_delivery.py")], TWO_THREADS, after=WITH_PROGRAMS),
    Suite("soak-shared-log", "The suite shared-log with more seeds, and with streams of release 0.3.0", "python",
          ['SEEDS=100-124 ROUNDS=2 ' + pytest("shared_log/test_model.py"),
           'earlier=$(tests/upgrade/earlier.sh 0.3.0); BEFORE=$earlier ' + pytest("shared_log/upgrade.py")], TWO_THREADS),
    dataclasses.replace(SPRING, name="soak-spring", purpose="The suite spring with repeated kills, with Spring Boot 4, and from a new project", environment={"SOAK": "1"}),
    dataclasses.replace(DELIVERY, name="soak-delivery", purpose="The suite delivery for 5 minutes per database, and each relay under database faults",
                        needs="python delivery java", commands=[*DELIVERY.commands, python("delivery-drill/faults/run.py ${FAULTS:-}")],
                        environment={"TIME": "5m"}, in_slice={"TIME": "1m", "FAULTS": "pooler failover"}),
    dataclasses.replace(FUZZ, name="soak-fuzz", purpose="The suite fuzz for 5 minutes per target", environment={"TIME": "5m"},
                        in_slice={"TIME": "20s"}),
    cargo("docs", "Build the API documentation; warnings are errors",
          'RUSTDOCFLAGS="--deny warnings --allow rustdoc::private-intra-doc-links" '
          "deploy/cargo.sh doc --locked --workspace --no-deps --document-private-items"),
    cargo("deny", "Licences, duplicates, sources and advisories of the Rust dependencies (installs cargo-deny)", "deploy/deny.sh"),
]

# CI runs one of these after `make test-all`, and they take turns by the day. Their number is not seven, so that all fall on weekdays.
SLICES = [
    ("clients",),
    ("new-project", "soak-fuzz"),
    ("packages", "drop-in", "docker", "deployed-drills"),
    ("soak-spring", "soak-delivery", "jms"),
    ("kafka-exactly-once", "soak-kafka-migration", "kafka-mirror-maker"),
    ("upgrade", "upgrade-delivery", "soak-shared-log"),
    ("soak-chaos", "archive-restores"),
    ("soak-simulations", "soak-store", "soak-busy", "link-replacement"),
    ("soak-joining", "soak-installers", "deny", "outbox-examples", "soak-starvation"),
    ("kafka-drill", "mqtt-drill", "instruction-counts"),
    ("docs", "migration", "soak-panics"),
    ("partial-failures", "manifests", "differential"),
    ("soak-archive", "archive-capacity", "archive-chaos"),
    ("outbox-databases", "soak-churn", "soak-edges"),
    ("soak-memory",),
]
# These run after each slice, with the seeds of the commit.
EVERY_SLICE = ("soak-generated", "node-simulation", "membership-simulation", "soak-kafka-differential", "mqtt-differential")

ON_REQUEST = [
    FUZZ,
    Suite("links", "The links, anchors, paths and Make targets in the documentation", "", [LINKS], after=()),
    cargo("unit", "The Rust unit tests", f"{CARGO_TEST} --lib --bins -- {RUST_ARGUMENTS}"),
    Suite("system", "The Rust tests against clusters of processes", "build", [f"{CARGO_TEST} --test cluster -- {RUST_ARGUMENTS}"]),
    cargo("simulate", "Simulate clusters with injected faults (SEEDS=2000, or MINUTES=10)", simulate("${SEEDS:-2000}")),
    cargo("scale", "Simulate the catalog and gossip at 100 nodes and a million queues (needs 4 GB of memory)",
          f"{OPTIMIZED_TEST} --package warren-catalog --package warren-membership --lib "
          "-- scale::a_hundred_nodes --ignored --nocapture --test-threads 1"),
    cargo("model", 'Model-check the protocol with larger bounds (BOUND="messages=2,elections=1")',
          f'WARREN_MODEL="${{BOUND:-large}}" {CARGO_TEST} --lib -- model::promises --nocapture'),
    Suite("drills", "All drills that this machine supports, plotted in drills.html (DRILLS=all)", "drills",
          ['"$WARREN" drill ${DRILLS:-all} --html drills.html "$@"']),
    Suite("kubernetes-api", "Install and upgrade the chart and the manifest on a real kube-apiserver (needs micromamba)", "python",
          [f'tests/drop_in/control_plane.sh {PYTEST_ARGUMENTS}'], after=()),
    Suite("ctl-tools", "Ansible's RabbitMQ modules and Nagios's RabbitMQ checks (installs both)", "python ctl-tools", [pytest("ctl/tools.py")]),
    Suite("kafka-differential", 'Random programs on Warren and on Kafka 4.1 (OPTIONS="--seeds 100-199")', "python kafka",
          [python("kafka/differential/run.py")]),
    Suite("kafka-clients", "Kafka's Java client and console tools, Spring Kafka, kcat, kafkajs and franz-go", "python kafka",
          [pytest("kafka/third_party.py")]),
    Suite("stream-java", "RabbitMQ's Java stream client while a leader is killed", "python java",
          [python("stream/java_client.py")], TWO_THREADS),
    Suite("mqtt-clients", "MQTT.js in a browser, HiveMQ's client and Mosquitto's tools, and the MQTT cases against Mosquitto",
          "python java page mqtt", [python("mqtt/conformance.py --mosquitto"), pytest("mqtt/clients.py")], TWO_THREADS),
    Suite("stomp-clients", "stomp.js in a browser and Spring's STOMP relay while a leader is killed", "python java page",
          [pytest("stomp/clients.py")], TWO_THREADS),
    Suite("amqp10-clients", "Proton, rhea, go-amqp and RabbitMQ's AMQP 1.0 Java client while a leader is killed", "python proton kafka",
          [python("amqp10/failover.py proton rhea rhea-websocket go java java-recovery")], TWO_THREADS),
    Suite("shovel-artemis", "AMQP 1.0 shovels from and to ActiveMQ Artemis while their node is killed", "python java",
          [pytest("amqp10/shovels.py::WithArtemis")], TWO_THREADS),
    Suite("python", 'Any script of the tests (OPTIONS="tests/remote/links.py --faults all")', "python", ['"$PYTHON" "$@"']),
]

BENCHMARKS = [
    Suite("bench", "Throughput and latency of a local cluster", "python", [python("benchmarks/throughput.py")]),
    Suite("many-queues", "Failover of many queues (QUEUES=2000)", "python", [python('benchmarks/many_queues.py --queues "${QUEUES:-2000}"')]),
    Suite("footprint", "Memory, failover and restart with many idle queues and connections (QUEUES=100000)", "python",
          [python('benchmarks/footprint.py --queues "${QUEUES:-100000}"')]),
    Suite("growth", 'Workload costs at 1x and 10x size (CASES="held priority", BESIDE=another binary)', "python",
          [python('benchmarks/growth.py ${CASES:-} ${BESIDE:+--beside "$BESIDE"}')]),
    Suite("bench-instructions", 'Instructions, system calls and allocations per message (BESIDE=another binary, OPTIONS="--top 15")',
          "python valgrind", [python('versus/instructions.py ${BESIDE:+--beside "$BESIDE"}')]),
    Suite("bench-scale-out", "Message groups against a plain queue, and a partitioned queue on 3, 6 and 9 nodes", "python",
          [python("benchmarks/scale_out.py groups partitions")]),
    Suite("bench-neighbours", """A tenant's confirm latency beside another's expensive patterns (CASES="alone flood", OPTIONS="--nodes 3")""",
          "python", [python("kafka/neighbours.py ${CASES:-}")]),
    Suite("bench-archive", 'Confirms with and without archiving, and reads from SeaweedFS (needs micromamba; OPTIONS="reads --pairs 3")',
          "python", [python("benchmarks/archive.py")], SEAWEEDFS),
    cargo("bench-mqtt-matching", "MQTT topic matching at 1,000, 100,000 and a million subscriptions",
          f"{OPTIMIZED_TEST} --package warren-mqtt --lib -- topic::scale --ignored --nocapture"),
    Suite("versus", "Speed and failover beside RabbitMQ 3.10 (installs it), and 4.2 if installed (RABBITMQ=4.2 installs it)", "python java",
          ['tests/versus/table.sh ${BESIDE:+--beside "$BESIDE"} "$@"', "tests/versus/failover.sh kill", "tests/versus/partial.sh",
           "tests/versus/starvation.sh"]),
    Suite("versus-starvation", 'Progress while all nodes pause, beside RabbitMQ (installs it; OPTIONS="--pauses 1.6 --seed 2")', "python",
          ['tests/versus/starvation.sh "$@"']),
    Suite("drills-versus", "Failovers beside RabbitMQ (installs it; OPTIONS=kill or freeze)", "python", ['tests/versus/failover.sh "$@"']),
    Suite("versus-shovel", "The shovels of Warren and RabbitMQ against a plain client (installs RabbitMQ)", "python",
          ['tests/versus/shovel.sh "$@"']),
    Suite("versus-protocols", 'AMQP 0-9-1, AMQP 1.0 and STOMP beside RabbitMQ 4.2 and Artemis (needs micromamba; OPTIONS="--rounds 1")',
          "python java", ['tests/versus/protocols.sh "$@"']),
    Suite("versus-stream", "The stream protocol beside RabbitMQ 4.2 (needs micromamba; OPTIONS=seconds per load)", "python",
          ['tests/stream/versus.sh "$@"']),
    Suite("versus-mqtt", 'MQTT beside RabbitMQ 4.2 and Mosquitto (needs micromamba; OPTIONS="--scenario idle --broker warren")', "python mqtt",
          ['ulimit -n "$(ulimit -Hn)"; ' + python("versus/mqtt.py")]),
    Suite("versus-kafka", 'Speed and memory beside Kafka 4.1, with its performance tools (OPTIONS="--partitions 6")', "python kafka",
          [python("kafka/versus.py")]),
]

# Benchmarks measure the binary that users install.
BENCHMARKS = [dataclasses.replace(suite, after=("dist-build",)) if suite.after else suite for suite in BENCHMARKS]

# Recordings of RabbitMQ 4.2 need micromamba. Those of 3.10 install Debian's rabbitmq-server.
GENERATORS = [
    Suite("conformance", "Record RabbitMQ 3.10 and 4.2, then compare (OPTIONS=theme/case)", "python rabbitmqadmin", [
        'tests/support/record.sh conformance 3.10 "$@"',
        'tests/support/record.sh conformance 4.2 "$@"',
        python("conformance/run.py")]),
    recording("authorization-recording", "Record RabbitMQ 4.2's authorization (about 8 minutes; OPTIONS=words of cases)", "authorization 4.2"),
    recording("authentication-recording", "Record RabbitMQ 4.2's LDAP and HTTP backends", "authentication 4.2", needs="python ldap"),
    recording("ctl-recording", "Record the commands of RabbitMQ 4.2 and 3.10 (about 10 minutes)", "ctl 4.2", "ctl 3.10"),
    recording("stream-recording", "Record RabbitMQ 4.2's stream protocol", "stream 4.2"),
    recording("amqp10-recording", "Record RabbitMQ 4.2's AMQP 1.0", "amqp10 4.2"),
    recording("stomp-recording", "Record RabbitMQ 4.2's STOMP plugins", "stomp 4.2"),
    Suite("kafka-recording", "Record Kafka 4.1's responses to the random programs", "python kafka",
          [python("kafka/differential/run.py --record")], after=()),
    Suite("jms-recording", "Record the results of the JMS cases on Artemis", "python java", [python("jms/run.py record")], after=()),
    cargo("proof", "Write the tables of mutations in docs/internals/PROOF.md", f"{CARGO_TEST} --lib --test sim -- proof::write_table --ignored"),
    cargo("histories", "Record the simulators' missing and outdated histories (RULE=one mutation)",
          f'WARREN_RECORD=1 {CARGO_TEST} --lib --test sim -- "proof::${{RULE:-}}" --skip every_mutation'),
]

BUILDS = [
    Suite("build", "The warren binary", "", ["make --no-print-directory build"], after=(), lane="cargo"),
    Suite("dist-build", "The fully optimized binary, for packages and benchmarks", "", ["make --no-print-directory dist-build"],
          after=(), lane="cargo"),
    cargo("test-programs", "The programs that the suites spring and delivery run",
          "deploy/build.sh --bin warren-delivery-drill --bin warren-relay --example shop"),
    cargo("test-binaries", "The Rust test binaries", "deploy/build.sh --tests"),
]

SECTIONS = {"make test": TEST, "make test-all adds": FURTHER_TESTS, "make soak": SOAK, "On request": ON_REQUEST,
            "Benchmarks": BENCHMARKS, "Recordings and generated files": GENERATORS, "Builds": BUILDS}
SUITES = {suite.name: suite for section in SECTIONS.values() for suite in section}
GROUPS = {
    "test": " ".join(suite.name for suite in TEST),
    "test-all": " ".join(suite.name for suite in ALL_TESTS),
    "soak": " ".join(suite.name for suite in SOAK),
    "check": "format lint links",
    "rust": "rust-tests client-library doctests",
    "soak-protocols": "jms kafka-exactly-once soak-kafka-migration kafka-mirror-maker kafka-drill mqtt-drill mqtt-differential upgrade "
                      "soak-spring soak-delivery soak-shared-log",
    "pika": "queues failover releases remote",
    "pika-queues": "queues",
    "pika-failover": "failover releases",
    "pika-links": "remote",
}
