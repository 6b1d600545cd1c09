"""The start of a node: its arguments, its data directory, settings without effect, and a log that nobody reads."""

import contextlib
import os
import pathlib
import shutil
import subprocess

from tests.ctl.fixtures import NodeTest
from tests.support.cluster import TIMEOUT, WARREN, eventually
from tests.support.processes import running


def snapshot(directory: pathlib.Path) -> dict:
    return {path: path.stat().st_ctime_ns for path in directory.rglob("*")}


class Start(NodeTest):
    def warren(self, *words: str) -> str:
        return subprocess.run([WARREN, *words], env=self.target.environment, capture_output=True, text=True, check=False).stdout

    def test_settings_without_effect_are_reported_until_they_are_corrected(self):
        self.configure("loopback_users = none\nheartbeat = 7")
        self.start()
        self.ctl("shutdown")
        self.target.environment |= {"RABBITMQ_DEFAULT_USER": "app", "RABBITMQ_DEFAULT_PASS": "sesame", "WARREN_AMQP__HEARTBEAT": "9s"}
        self.start()
        for report in self.log(), self.warren("status", "--node", f"http://127.0.0.1:{self.port('http')}"), self.warren("doctor", "--rabbitmq"):
            self.assertRegex(report, "RABBITMQ_DEFAULT_USER has no effect.*'guest' is still an administrator")
            self.assertRegex(report, "heartbeat .*rabbitmq.conf:2.* is overridden by .*WARREN_AMQP__HEARTBEAT")
            self.assertNotIn("sesame", report)
        self.ctl("add_user", "app", "other")
        self.ctl("shutdown")
        self.start()
        self.assertIn("RABBITMQ_DEFAULT_PASS has no effect", self.warren("doctor", "--rabbitmq"))
        self.ctl("change_password", "app", "sesame")
        self.assertNotIn("RABBITMQ_DEFAULT", self.warren("doctor", "--rabbitmq"))

    def test_further_arguments_are_applied_or_reported(self):
        command = [self.target.programs / "rabbitmq-server", "-rabbit", "default_user", '<<"app">>', "--hostname", "localhost", "+S", "2"]
        with running(command, self.target.work / "log", self.target.environment) as process:
            self.ctl("wait", "--pid", str(process.pid))
            self.assertIn("app", self.ctl("list_users"))
            self.assertIn("ignoring the unknown argument --hostname", self.log())

    def test_a_refusal_names_all_data_and_changes_nothing(self):
        base = self.target.work / "data"
        own = base / "versus1@localhost"
        process = self.start()
        self.ctl("add_vhost", "kept")
        self.assertEqual(self.target.run(["rabbitmq-server"]).returncode, 1)
        self.assertEqual((self.target.work / "pid1").read_text(), str(process.pid))
        self.ctl("shutdown")
        for directory in own, base / "rabbit@other":
            (directory / "quorum").mkdir(parents=True)
        before = snapshot(base)
        refusal = self.target.run(["rabbitmq-server"]).stderr
        self.assertIn(f"Warren's data, in {own},", refusal)
        self.assertIn(f"move {base}/rabbit@other, {own}/quorum to", refusal)
        self.assertEqual(snapshot(base), before)
        (own / "quorum").rmdir()
        self.start()
        self.assertIn("kept", self.ctl("list_vhosts"))

    def test_the_data_is_private_also_in_a_shared_directory(self):
        self.addCleanup(os.umask, os.umask(0o022))
        own = self.target.work / "data/versus1@localhost"
        self.start()
        self.assertEqual(own.stat().st_mode & 0o777, 0o750)
        self.ctl("shutdown")
        own.chmod(0o755)
        self.start()
        self.assertEqual([(own / name).stat().st_mode & 0o777 for name in (".", "db", "segments")], [0o755, 0o750, 0o750])

    def test_a_copy_of_the_directory_is_not_adopted(self):
        own = self.target.work / "data/versus1@localhost"
        own.mkdir(parents=True)
        (own / "node-name").write_text(own.name)
        shutil.copytree(own, f"{own}.backup")
        self.target.environment["RABBITMQ_NODENAME"] = "versus1"
        self.assertIn(f'data = "{own}"', self.warren("config", "show", "--rabbitmq"))
        shutil.rmtree(own)
        self.assertNotIn(".backup", self.warren("config", "show", "--rabbitmq"))

    def test_a_volume_that_is_mounted_one_level_too_low_is_refused(self):
        (self.target.work / "data/versus1@localhost/data/db/CURRENT").mkdir(parents=True)
        self.assertIn("mount the volume one level higher", self.target.run(["rabbitmq-server", "--check"]).stderr)

    def test_a_node_with_a_blocked_log_serves_restarts_and_stops(self):
        reader, writer = os.pipe()
        self.addCleanup(os.close, reader)
        self.addCleanup(os.close, writer)
        os.set_blocking(writer, False)
        with contextlib.suppress(BlockingIOError):
            while True:
                os.write(writer, bytes(4096))
        os.set_blocking(writer, True)
        environment = self.target.environment | {"WARREN_INJECT_PANICS": str(self.target.work)}
        process = self.enterContext(subprocess.Popen([self.target.programs / "rabbitmq-server"], env=environment, stdout=writer, stderr=writer))
        self.addCleanup(process.kill)
        self.ctl("await_startup", "--timeout", "30")
        with self.connect() as connection:
            connection.channel().queue_declare("orders", durable=True)
        (self.target.work / "panic-alarms").touch()
        eventually("restarted", lambda: b"WARREN_PANIC_RESTARTS" in pathlib.Path(f"/proc/{process.pid}/environ").read_bytes())
        self.ctl("await_startup")
        process.terminate()
        self.assertEqual(process.wait(TIMEOUT), 0)
