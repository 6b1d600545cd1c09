"""The programs that kolla-ansible expects in the image. `installers.py` forms a cluster with them."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor

from tests.drop_in.kolla import COOKIE, LOGIN, Controller
from tests.drop_in.support import REPOSITORY, Case, warren_only


@warren_only
class Kolla(Case):
    def setUp(self):
        self.controller = Controller(self.network.add_host("control-1"))

    def test_a_node_starts_with_its_files_and_reports_their_changes(self):
        config = self.controller.config
        authority = (REPOSITORY / "security/tls/fixtures/root.pem").read_text()
        (config / "rabbitmq.conf").write_text("load_definitions = /etc/rabbitmq/definitions.json\n")
        (config / "enabled_plugins").write_text("[rabbitmq_management].\n")
        (config / "ca-certificates").mkdir()
        (config / "ca-certificates/site.crt").write_text(authority)
        self.controller.bootstrap()
        cookie = self.controller.data / ".erlang.cookie"
        self.assertEqual((cookie.read_text(), cookie.stat().st_mode & 0o777), (f"{COOKIE}\n", 0o400))

        node = self.controller.start()
        node.wait_until_healthy()
        self.pass_message(node, login=LOGIN)
        self.assertEqual(node.user(), 999)
        self.assertEqual(node.exec("stat", "--format", "%U %a", "/etc/rabbitmq/definitions.json"), "rabbitmq 600\n")
        self.assertIn(authority.strip(), node.exec("cat", "/etc/ssl/certs/ca-certificates.crt"))
        self.assertIn("Server startup complete", (self.controller.logs / "rabbitmq/rabbit@control-1.log").read_text())
        self.assertIn('loopback-only = ["guest"]', node.exec("rabbitmqctl", "environment"))

        node.exec("kolla_set_configs", "--check")
        (config / "rabbitmq.conf").write_text("heartbeat = 5\n")
        (config / "enabled_plugins").unlink()
        node.exec("env", "KOLLA_CONFIG_STRATEGY=COPY_ONCE", "kolla_set_configs")
        check = node.try_exec("kolla_set_configs", "--check")
        self.assertEqual(check.returncode, 1)
        self.assertRegex(check.stdout, "enabled_plugins is no longer listed\n.*rabbitmq.conf differs")
        node.exec("kolla_set_configs")
        node.exec("kolla_set_configs", "--check")
        self.assertIn("rabbitmq_prometheus", node.exec("cat", "/etc/rabbitmq/enabled_plugins"))
        node.exec("rabbitmqctl", "stop_app")
        self.assertEqual(node.try_exec("healthcheck_rabbitmq").returncode, 1)
        node.stop()

    def test_owners_are_set_while_a_node_removes_files(self):
        kept = self.controller.data / "kept"
        kept.mkdir(parents=True)
        with ThreadPoolExecutor() as pool:
            runs = pool.submit(lambda: [self.controller.run("kolla_set_configs").wait() for _ in range(5)])
            removals = 0
            while not runs.done():
                temporary = self.controller.data / "temporary"
                for number in range(50):
                    (temporary / str(number)).mkdir(parents=True)
                    (temporary / str(number) / "file").touch()
                shutil.rmtree(temporary)
                removals += 1
        self.assertGreater(removals, 5)
        self.assertEqual(runs.result(), [0] * 5)
        self.assertEqual(kept.stat().st_uid, 999)

    def test_mistakes_stop_the_start_with_their_cause(self):
        file = {"source": "/etc/hostname", "dest": "/etc/rabbitmq/name", "owner": "rabbitmq", "perm": "0600"}
        for change, cause in [({"source": "/absent"}, "/absent does not exist"), ({"owner": "nova"}, "no user and group nova"),
                              ({"perm": "rw"}, "octal mode")]:
            config = {"command": "rabbitmq-server", "config_files": [file | change]}
            (self.controller.config / "config.json").write_text(json.dumps(config))
            node = self.controller.run()
            self.assertEqual(node.wait(), 2)
            self.assertIn(cause, node.log())
        # The check of the new version runs without the configuration.
        self.assertEqual(self.controller.run("rabbitmqctl", "--version").wait(), 0)
