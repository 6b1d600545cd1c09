"""Unmodified clients on three nodes while a partition's leader is killed, and Kafka's console tools.

Each client sends the lines of its input to a topic, and prints the records that its consumer group receives."""

import contextlib
import json
import os
import pathlib
import shutil
import signal
import subprocess
import tempfile
import unittest

from confluent_kafka import TopicPartition
from confluent_kafka.admin import OffsetSpec
from tests.kafka.harness import HERE, KafkaCluster, java
from tests.support.cluster import TIMEOUT, eventually

RECORDS = 300
PARTITIONS = 3
TOOLS = "org.apache.kafka.tools."


class Clients(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.work = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.cluster = cls.enterClassContext(KafkaCluster())

    def check(self, topic: str, *commands: list, finishes_input: bool = False) -> None:
        """The first command produces, and the last consumes. `finishes_input` is for a producer that buffers it."""
        cluster = self.cluster
        output = self.work / f"{topic}.out"
        cluster.create(topic, PARTITIONS)
        leader = cluster.leader(topic)
        with contextlib.ExitStack() as stack:
            sink = stack.enter_context(output.open("w"))

            def start(command: list) -> subprocess.Popen:
                process = stack.enter_context(subprocess.Popen(
                    command, stdin=subprocess.PIPE, stdout=sink, text=True))
                stack.callback(process.kill)
                return process

            processes = [start(command) for command in commands]

            def send(numbers: range) -> None:
                processes[0].stdin.write("".join(f"{number}\n" for number in numbers))
                processes[0].stdin.flush()

            def received(count: int) -> bool:
                self.assertFalse(any(process.poll() for process in processes), "a client has failed")
                return set(output.read_text().split()) >= {str(number) for number in range(count)}

            send(range(RECORDS // 3))
            if finishes_input:
                processes[0].stdin.close()
            eventually("received", lambda: received(RECORDS // 3), 2 * TIMEOUT)
            if finishes_input:
                processes[0] = start(commands[0])
            send(range(RECORDS // 3, RECORDS * 2 // 3))
            leader.kill()
            stack.callback(cluster.restart, leader)
            send(range(RECORDS * 2 // 3, RECORDS))
            if finishes_input:
                processes[0].stdin.close()
            eventually("received after the kill", lambda: received(RECORDS), 2 * TIMEOUT)
        ends = cluster.admin.list_offsets({TopicPartition(topic, it): OffsetSpec.latest() for it in range(PARTITIONS)})
        self.assertEqual(sum(end.result().offset for end in ends.values()), RECORDS, "records were stored twice")

    def kafkajs(self, script: str, topic: str) -> list:
        if not (directory := self.work / "node").exists():
            shutil.copytree(HERE / "clients/node", directory)
            subprocess.run(["npm", "install", "--silent", "--no-audit"], cwd=directory, check=True)
        return ["node", directory / script, self.cluster.bootstrap, topic]

    def tool(self, name: str, *arguments: str) -> str:
        command = java(TOOLS + name, "--bootstrap-server", self.cluster.bootstrap, *arguments)
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=2 * TIMEOUT).stdout

    def test_kcat(self):
        kcat = ["kcat", "-q", "-E", "-b", self.cluster.bootstrap, "-X", "log_level=0"]
        self.check("kcat", [*kcat, "-P", "-t", "kcat", "-z", "lz4", "-X", "enable.idempotence=true"],
                   [*kcat, "-u", "-X", "auto.offset.reset=earliest", "-G", "kcat", "kcat"], finishes_input=True)

    def test_kafkajs(self):
        self.check("kafkajs", self.kafkajs("main.js", "kafkajs"))

    def test_kafkajs_skips_a_partition_whose_new_leader_has_answered(self):
        """The client's defect that docs/applications/kafka.md describes. Its result shows that no node acknowledged the record."""
        # In a new cluster, each node leads one of the partitions.
        self.cluster = self.enterContext(KafkaCluster())
        self.cluster.create("skipped", PARTITIONS)
        leaders = [self.cluster.leader("skipped", partition) for partition in range(PARTITIONS)]
        self.assertEqual(len(set(leaders)), PARTITIONS)
        stored = lambda it: leaders[1].get(f"/api/stream/%2F/skipped-{it}/offsets")["committed_offset"] + 1
        with subprocess.Popen(self.kafkajs("partitions.js", "skipped"), stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                              text=True) as producer:
            def send(meanwhile=lambda: None) -> list[int]:
                print("record", file=producer.stdin, flush=True)
                meanwhile()
                return json.loads(producer.stdout.readline())

            def kill_after_the_others_have_answered() -> None:
                eventually("stored", lambda: stored(1) == stored(2) == 2)
                leaders[0].kill()

            self.assertEqual(send(), [0, 1, 2])
            os.kill(leaders[0].pid, signal.SIGSTOP)
            self.assertEqual([send(kill_after_the_others_have_answered), send()], [[1, 2], [0, 1, 2]])
        self.assertEqual([stored(it) for it in range(PARTITIONS)], [2, 3, 3])

    def test_franz_go(self):
        subprocess.run(["go", "build", "-o", self.work / "franz"], cwd=HERE / "clients/go", check=True)
        self.check("franz", [self.work / "franz", self.cluster.bootstrap, "franz"])

    def test_java(self):
        self.check("java", java(HERE / "clients/java/Plain.java", self.cluster.bootstrap, "java"))

    def test_spring(self):
        self.check("spring", java(HERE / "clients/java/Spring.java", self.cluster.bootstrap, "spring"))

    def test_console_producer_and_consumer(self):
        options = ("--bootstrap-server", self.cluster.bootstrap, "--topic", "console")
        # The tool's default of three retries does not outlast a failover.
        self.check("console", java(TOOLS + "ConsoleProducer", *options, "--message-send-max-retries", 100,
                                   "--compression-codec", "lz4"),
                   java(TOOLS + "consumer.ConsoleConsumer", *options, "--from-beginning"))

    def test_tools_for_log_directories_producers_quotas_and_the_quorum(self):
        self.cluster.create("inspected")
        self.cluster.produce("inspected", [{"value": "x"}] * 3, {"enable.idempotence": True})
        brokers = json.loads(self.tool("LogDirsCommand", "--describe", "--topic-list", "inspected").splitlines()[-1])["brokers"]
        self.assertEqual([it["size"] > 0 for broker in brokers for it in broker["logDirs"][0]["partitions"]], [True] * 3)
        producers = self.tool("TransactionsCommand", "describe-producers", "--topic", "inspected", "--partition", "0")
        self.assertEqual(dict(zip(*map(str.split, producers.splitlines()), strict=True))["LastSequence"], "2")
        self.assertEqual(self.tool("MetadataQuorumCommand", "describe", "--replication").count("Follower"), 2)
        self.cluster.add_user("limited")
        configs = java("kafka.admin.ConfigCommand", "--bootstrap-server", self.cluster.bootstrap, "--user", "limited")
        subprocess.run([*configs, "--alter", "--add-config", "producer_byte_rate=1024"], check=True, stdout=subprocess.PIPE)
        description = subprocess.run([*configs, "--describe"], check=True, stdout=subprocess.PIPE, text=True).stdout
        for expected in ("producer_byte_rate=1024.0", "SCRAM-SHA-512=iterations=4096"):
            self.assertIn(expected, description)

    def test_reassignment_and_election_tools(self):
        a, b, c = self.cluster.admin.list_topics(timeout=TIMEOUT).brokers
        self.tool("TopicCommand", "--create", "--topic", "moved", "--replica-assignment", f"{a}:{b},{b}:{a}")
        plan = self.work / "plan.json"
        plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": "moved", "partition": 0, "replicas": [c, b, a]}]}))
        reassign = lambda *words: self.tool("reassign.ReassignPartitionsCommand", "--reassignment-json-file", str(plan), *words)
        reassign("--execute")
        eventually("reassigned", lambda: "moved-0 is completed" in reassign("--verify"))
        self.tool("LeaderElectionCommand", "--election-type", "preferred", "--topic", "moved", "--partition", "0")
        description = self.tool("TopicCommand", "--describe", "--topic", "moved", "--partition-size-limit-per-response", "1")
        for expected in (f"Leader: {c}\tReplicas: {c},{b},{a}", f"Leader: {b}\tReplicas: {b},{a}"):
            self.assertIn(expected, description)

    def test_administration_tools(self):
        topic = ("--topic", "managed")
        self.tool("TopicCommand", "--create", *topic, "--replication-factor", "3", "--config", "retention.ms=86400000")
        self.tool("TopicCommand", "--alter", *topic, "--partitions", "2")
        configs = java("kafka.admin.ConfigCommand", "--bootstrap-server", self.cluster.bootstrap, *topic)
        subprocess.run([*configs, "--alter", "--add-config", "min.insync.replicas=2"], check=True,
                       stdout=subprocess.PIPE)
        description = self.tool("TopicCommand", "--describe", *topic)
        for expected in ("PartitionCount: 2", "ReplicationFactor: 3", "retention.ms=86400000", "min.insync.replicas=2"):
            self.assertIn(expected, description)
        self.cluster.produce("managed", [{"value": "x", "partition": 1}] * 5)
        offsets = self.work / "offsets.json"
        offsets.write_text('{"version": 1, "partitions": [{"topic": "managed", "partition": 1, "offset": 2}]}')
        self.assertIn("low_watermark: 2", self.tool("DeleteRecordsCommand", "--offset-json-file", str(offsets)))
        starts = self.tool("GetOffsetShell", *topic, "--time", "earliest")
        self.assertEqual(starts.split(), ["managed:0:0", "managed:1:2"])
        self.tool("TopicCommand", "--delete", *topic)
        self.assertNotIn("managed", self.tool("TopicCommand", "--list"))
