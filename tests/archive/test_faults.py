"""An unreachable bucket, lost and damaged objects, and mistakes in credentials and certificates."""

import itertools
import os
import shutil
import subprocess
import unittest
from collections.abc import Callable

from tests.archive import backlogs
from tests.archive.backlogs import ALL, COUNT, OBJECT_SIZE, consume, errors, offload, publish
from tests.archive.s3 import ACCESS_KEY, IS_SEAWEEDFS, S3, SECRET_KEY
from tests.support.cluster import LONG_LEASE, TIMEOUT, WARREN, Cluster, Node, await_count, eventually, in_background
from tests.support.disks import UNSHARE, has_mount_namespaces, on_small_disks

# A message in the middle of the offloaded part.
AFFECTED = backlogs.body(40)
s3 = S3(tls=True)
needs_namespaces = unittest.skipUnless(has_mount_namespaces(), "this system has no namespaces")


def setUpModule() -> None:
    unittest.enterModuleContext(s3)


def one_node(prefix: str, *settings: str, **options: object) -> Cluster:
    return Cluster(LONG_LEASE, *settings, *s3.settings(prefix, **{"object_size": OBJECT_SIZE} | options), nodes=1)


def assert_no_secrets(node: Node, *more: str) -> None:
    paths = ("/api/archive", "/api/overview", "/api/nodes", "/api/queues", "/api/definitions", "/api/incidents", "/metrics")
    shown = {path: node.text(path) for path in paths} | {"the log": node.log(), "status": str(node.attempt("status"))}
    for place, text in shown.items():
        for secret in (SECRET_KEY, "Signature=", *more):
            assert secret not in text, f"{place} shows {secret}"


class Objects(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cluster = cls.enterClassContext(one_node("objects"))
        [cls.node] = cluster.nodes
        offload(cls.node, "lost", "unsaved", "truncated", streams=("changed", "outage"))
        backlogs.empty_caches(cluster)

    def tearDown(self) -> None:
        assert_no_secrets(self.node)

    def incidents_of(self, queue: str) -> list[str]:
        return [it["kind"] for it in backlogs.incidents(self.node) if it["queue"] == queue]

    def offloaded_object(self, queue: str) -> tuple[str, bytes]:
        """The key and the content of the object with `AFFECTED`."""
        keys = (key for key in s3.objects(backlogs.directory_of(self.node, queue)) if key.startswith("objects/"))
        return next((key, content) for key in keys if AFFECTED in (content := s3.get(key)))

    def assert_reader_waits(self, queue: str, fault: Callable[[str, bytes], None], start: str | None = None) -> None:
        key, content = self.offloaded_object(queue)
        fault(key, content)
        reader = in_background(lambda: consume(self.node, queue, COUNT + 1, start))
        self.assertEqual(set(eventually("an incident", lambda: self.incidents_of(queue))), {"suspected-loss"})
        publish(self.node, queue, [COUNT])
        verification = self.node.attempt("queues", "verify", queue)
        self.assertEqual(verification.returncode, 1, verification)
        self.assertIn("offloaded entry", verification.stdout)
        self.assertFalse(reader.done())
        s3.put(key, content)
        self.assertEqual(reader.result(TIMEOUT), [*ALL, COUNT])

    def test_a_backup_fails_without_an_object(self):
        s3.delete(self.offloaded_object("unsaved")[0])
        backup = self.node.attempt("backup", self.node.directory / "backup", "--queue", "unsaved")
        self.assertNotEqual(backup.returncode, 0)
        self.assertIn("offloaded entry", backup.stdout + backup.stderr)

    def test_a_consumer_waits_for_a_lost_object(self):
        self.assert_reader_waits("lost", lambda key, _: s3.delete(key))

    def test_a_consumer_waits_for_a_truncated_object(self):
        self.assert_reader_waits("truncated", lambda key, content: s3.put(key, content[:len(content) // 2]))

    def test_a_stream_reader_waits_for_an_object_with_a_changed_byte(self):
        self.assert_reader_waits("changed", lambda key, content: s3.put(key, content.replace(AFFECTED, b"1" + AFFECTED[1:])), "first")

    def test_an_outage_delays_only_readers_of_offloaded_messages(self):
        tail = list(range(COUNT, 2 * COUNT))
        with s3.outage():
            reader = in_background(lambda: consume(self.node, "outage", 2 * COUNT, "first"))
            eventually("subscribed", lambda: self.node.queue("outage")["consumers"])
            publish(self.node, "outage", tail)
            eventually("reported", lambda: errors(self.node))
            self.assertEqual(consume(self.node, "outage", start=COUNT), tail)
            backlogs.fill(self.node, "new")
            self.assertEqual(consume(self.node, "new"), ALL)
            self.assertGreater(self.node.queue("outage")["archive"]["unarchived_bytes"], 0)
            self.assertFalse(reader.done())
            assert_no_secrets(self.node)
        self.assertEqual(reader.result(TIMEOUT), ALL + tail)
        backlogs.await_restorable(self.node)
        eventually("free of errors", lambda: not errors(self.node))
        self.assertEqual(self.incidents_of("outage"), [])


class FullDisk(unittest.TestCase):
    @needs_namespaces
    def test_a_long_outage_raises_the_disk_alarm_until_uploads_resume(self):
        size = 1 << 20
        count = 110
        # The reserve takes 100 MiB, which leaves less than 100 MiB for messages.
        cluster = self.enterContext(one_node("full", "alarms.disk-free-limit=200MiB", object_size="4MiB"))
        [(node, disk)] = self.enterContext(on_small_disks(cluster, 400 << 20)).items()
        has_alarm = lambda: node.get(f"/api/nodes/{node.name}")["disk_free_alarm"]
        backlogs.set_policy(node, "orders")
        node.declare("orders")
        self.assertFalse(has_alarm(), shutil.disk_usage(disk))
        with s3.outage():
            publisher = in_background(lambda: node.publish("", "orders", (backlogs.body(it, size) for it in range(count)), confirm=True))
            eventually("alarmed", has_alarm)
            self.assertEqual(node.queue("orders")["archive"]["offloaded_bytes"], 0)
        await_count("messages", lambda: node.queue("orders")["ready"], count)
        publisher.result(TIMEOUT)
        eventually("free of alarms", lambda: not has_alarm())
        self.assertEqual(consume(node, "orders", count, size=size), list(range(count)))


class Access(unittest.TestCase):
    @staticmethod
    def remove_option(node: Node, name: str) -> None:
        config = node.directory / "config.toml"
        config.write_text("".join(itertools.filterfalse(lambda line: line.startswith(name), config.read_text().splitlines(True))))

    def test_https_needs_the_authority_of_the_server(self):
        cluster = self.enterContext(one_node("https", endpoint=f"https://{s3.host}:{s3.tls_port}"))
        [node] = cluster.nodes
        backlogs.fill(node, "orders")
        self.assertIn("certificate", eventually("reported", lambda: errors(node))[0])
        self.assertEqual(s3.objects("https/"), {})
        node.stop()
        cluster.run(node, WARREN_ARCHIVE__CA_FILE=str(s3.authority.certificate))
        backlogs.await_offloaded(node, "orders")
        self.assertEqual(consume(node, "orders"), ALL)

    @needs_namespaces
    def test_credentials_are_required_and_may_come_from_the_environment(self):
        cluster = self.enterContext(one_node("environment"))
        [node] = cluster.nodes
        node.stop()
        self.remove_option(node, "credentials-file")
        environment = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
        # In its own network, even a node that wrongly requests instance credentials reaches nothing.
        isolated = [*UNSHARE, "--net", "sh", "-c", 'ip link set lo up; exec "$@"', "sh"]
        refused = subprocess.run([*isolated, WARREN, "server", "--config", node.directory / "config.toml"],
                                 env=environment, check=False, capture_output=True, text=True, timeout=TIMEOUT)
        self.assertEqual(refused.returncode, 1, refused)
        self.assertIn("credentials-file", refused.stderr)
        self.assertIn("AWS_ACCESS_KEY_ID", refused.stderr)

        cluster.run(node, AWS_ACCESS_KEY_ID=ACCESS_KEY, AWS_SECRET_ACCESS_KEY=SECRET_KEY, AWS_SESSION_TOKEN="", WARREN_LOG__LEVEL="debug")
        eventually("serving", lambda: node.text("/health"))
        offload(node, "orders")
        self.assertEqual(consume(node, "orders"), ALL)
        self.assertIn("DEBUG", node.log())
        assert_no_secrets(node)

    @unittest.skipUnless(IS_SEAWEEDFS, "moto accepts any key: run `make soak-archive`")
    def test_a_wrong_key_is_reported_and_replaced_without_a_restart(self):
        self.addCleanup(s3.write_credentials, SECRET_KEY)
        s3.write_credentials("mistyped-secret-key")
        [node] = self.enterContext(one_node("rotation")).nodes
        backlogs.fill(node, "orders")
        self.assertRegex(eventually("reported", lambda: errors(node))[0], "403|SignatureDoesNotMatch")
        assert_no_secrets(node, "mistyped-secret-key")
        s3.write_credentials(SECRET_KEY)
        backlogs.await_offloaded(node, "orders")
        self.assertEqual(consume(node, "orders"), ALL)
