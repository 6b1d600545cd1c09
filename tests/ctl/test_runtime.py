"""The commands that show and change the settings of one node, and `eval`."""

import json
import select
import subprocess

import pika
from tests.authentication.client import Client
from tests.authentication.servers import Service
from tests.ctl.fixtures import NodeTest
from tests.support.cluster import eventually


class Runtime(NodeTest):
    def test_thresholds_raise_and_clear_alarms(self):
        self.start()
        for raises, clears, resource in (
                ("set_vm_memory_high_watermark 0.000000001", "set_vm_memory_high_watermark absolute 64GiB", "Memory"),
                ("set_disk_free_limit 1000000GB", "deactivate_free_disk_space_monitoring", "Free disk space"),
                ("activate_free_disk_space_monitoring", "set_disk_free_limit mem_relative 0.0001", "Free disk space")):
            self.ctl(*raises.split())
            self.assertIn(f"{resource} alarm", self.ctl("check_local_alarms", status=69))
            self.ctl(*clears.split())
            self.ctl("check_local_alarms")
        self.assertIn('memory-high-watermark = "64GiB"', self.ctl("environment"))
        self.ctl("set_vm_memory_high_watermark", "1.5", status=64)
        self.ctl("set_vm_memory_high_watermark", "0", "--dry-run")
        self.ctl("check_local_alarms")
        self.ctl("set_vm_memory_high_watermark", "0")
        failure = json.loads(self.ctl("check_alarms", "--formatter", "json", status=69))
        self.assertEqual((failure["result"], failure["alarms"][0]["resource"]), ("error", "memory"))

    def test_clearing_the_cache_applies_a_revocation(self):
        service = self.enterContext(Service())
        paths = "".join(f"auth_http.{name}_path = {service.url}/{name}\n" for name in ("user", "vhost", "resource", "topic"))
        self.configure(f"auth_backends.1 = cache\nauth_cache.cached_backend = http\nauth_cache.cache_ttl = 3600000\n{paths}")
        self.start()
        client = Client(self.port("amqp"), "", "web")
        self.assertEqual(client.opens("/"), "ok")
        service.fixed = (200, "deny")
        self.assertEqual(client.opens("/"), "ok")
        self.ctl("clear_auth_backend_cache")
        self.assertEqual(client.opens("/"), "login refused")

    def test_the_log(self):
        file = self.target.work / "node.log"
        self.start(RABBITMQ_LOGS=str(file))
        self.assertEqual(self.ctl("log_location"), f"{file}\n")
        port = self.port("amqp")

        def has_debug_line() -> bool:
            pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port)).close()
            return " DEBUG " in file.read_text()

        self.assertFalse(has_debug_line())
        self.ctl("set_log_level", "debug")
        eventually("logging more", has_debug_line)
        self.ctl("set_log_level", "error")
        self.assertEqual(self.ctl("log_tail", "-N", "2").splitlines(), file.read_text().splitlines()[-2:])
        self.assertEqual(self.ctl("log_tail", "-N", "100000"), file.read_text())

        stream = self.enterContext(subprocess.Popen(["rabbitmqctl", "-q", "log_tail_stream"], stdout=subprocess.PIPE,
                                                    env=self.target.environment))
        self.addCleanup(stream.kill)

        def streams(vhost: str) -> bool:
            self.ctl("add_vhost", vhost)
            return bool(select.select([stream.stdout], [], [], 0.3)[0]) and vhost.encode() in stream.stdout.read1()

        eventually("streaming", lambda: streams("before"))
        file.rename(self.target.work / "moved.log")
        self.ctl("rotate_logs")
        self.assertTrue(file.exists())
        eventually("streaming the new file", lambda: streams("after"))
        self.assertFalse(has_debug_line())

    def test_reports_and_expressions(self):
        self.start(RABBITMQ_DEFAULT_USER="admin", RABBITMQ_DEFAULT_PASS='pass "word"')
        self.ctl("add_vhost", "shop")
        self.ctl("set_policy", "-p", "shop", "mirrored", "^a", '{"ha-mode": "all", "max-length": 5}')
        self.ctl("set_policy", "-p", "shop", "only", "^ab", '{"ha-mode": "all"}', "--priority", "1")
        report = self.ctl("report") + self.ctl("os_env")
        for part in ("Listeners", "[alarms]", "shop\tmirrored", "RABBITMQ_DEFAULT_USER=admin"):
            self.assertIn(part, report)
        self.assertNotIn('word"', report.replace('password"', ""))

        matching = self.ctl("list_policies_that_match", "-p", "shop", "--object-type", "exchange", "abc")
        self.assertEqual([line.split("\t")[1] for line in matching.splitlines()], ["only", "mirrored"])
        self.ctl("check_if_cluster_has_classic_queue_mirroring_policy", status=69)
        self.ctl("remove_classic_queue_mirroring_from_policies")
        self.assertEqual(self.ctl("list_policies", "-p", "shop"), 'shop\tmirrored\t^a\tall\t{"max-length":5}\t0\n')
        self.ctl("check_if_cluster_has_classic_queue_mirroring_policy")

        login = 'rabbit_access_control:check_user_pass_login(list_to_binary("admin"), list_to_binary("{}")).'
        for expression, value in (("rabbit_nodes:reached_target_cluster_size().", "true"), ("nodes().", "[]"),
                                  ("length(rabbit_nodes:list_running()).", "1"), ("rabbit_mnesia:is_clustered().", "false"),
                                  (login.format(r'pass \"word\"'), '{ok,<<"admin">>}'),
                                  (login.format("wrong"), '{refused,<<"admin">>}')):
            self.assertEqual(self.ctl("eval", expression), value + "\n")
        self.assertIn("no Erlang runtime", self.ctl("eval", "halt().", status=70))
