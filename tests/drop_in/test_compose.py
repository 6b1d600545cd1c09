"""The Compose files in `setups`, which are written for RabbitMQ's image."""

import pika
from tests.drop_in import certificates
from tests.drop_in.engine.containers import TIMEOUT, Mount, eventually
from tests.drop_in.support import IS_WARREN, STARTED, Case, api, channel, connect, get, publish, receive, warren_only

HEALTH_CHECKS = ("rabbitmq-diagnostics -q ping", "rabbitmq-diagnostics -q check_running", "rabbitmqctl status",
                 "rabbitmq-diagnostics check_port_connectivity", "rabbitmq-diagnostics listeners", "rabbitmqctl node_health_check")


class Compose(Case):
    def assert_refused(self, container, **options):
        with self.assertRaises((pika.exceptions.ProbableAuthenticationError, pika.exceptions.AuthenticationError)):
            connect(container, **options)

    def test_variables_scripts_and_a_named_volume(self):
        project = self.compose("variables").up()
        broker = project["broker"]
        shop = {"login": ("shop", "123456"), "virtual_host": "sales"}
        self.assertEqual(broker.user(), 999)
        self.pass_message(broker, **shop)
        self.assert_refused(broker)
        broker.exec("sh", "/scripts/provision.sh")
        eventually("imported", lambda: "invoices" in broker.exec("rabbitmqctl", "list_queues", "-p", "billing"))
        self.pass_message(broker, login=("clerk", "ledger"), virtual_host="billing")
        for check in HEALTH_CHECKS:
            broker.exec(*check.split())
        self.assertEqual(broker.exec("find", "/var/lib/rabbitmq", "!", "-user", "rabbitmq"), "")

        publish(broker, "orders", b"kept", **shop)
        project.down()
        # Under a new host name, RabbitMQ starts empty.
        if IS_WARREN:
            recreated = project.up()["broker"]
            self.assertNotEqual(recreated.host.hostname, broker.host.hostname)
            self.assertEqual(receive(recreated, "orders", **shop), b"kept")

    @warren_only
    def test_bitnamis_variables_and_volumes(self):
        project = self.compose("bitnami").up()
        login = ("ops", "typed")
        self.wait_for_cluster(project.containers.values(), login)
        self.assertEqual([user["name"] for user in api(project["joining"], "users", login)], ["ops"])
        publish(project["stats"], "orders", b"kept", login=login)
        project.down()
        self.wait_for_cluster(project.up().containers.values(), login)
        self.assertEqual(receive(project["joining"], "orders", login=login), b"kept")

    def test_a_start_script_and_a_crash(self):
        project = self.compose("script").up()
        project["broker"].wait_for_log("provisioned")
        publish(project["broker"], "orders", b"kept", login=("script", "typed"))
        # The crash leaves a PID file and a socket in the volume.
        project["broker"].kill()
        project.down()
        project.up()["broker"].wait_for_log("provisioned")
        self.assertEqual(receive(project["broker"], "orders", login=("script", "typed")), b"kept")

    def test_health_checks_fail_without_a_node(self):
        idle = self.start(command=["sleep", "infinity"])
        for check in HEALTH_CHECKS:
            self.assertEqual(idle.try_exec(*check.split()).returncode, 69, check)

    def test_a_derived_image_with_plugins(self):
        project = self.compose("derived").up()
        broker = project["broker"]
        self.assertEqual(project["producer"].wait(), 0)
        # The message passes a consistent-hash exchange, a shovel and a federation link.
        with channel(broker, virtual_host="branch") as opened:
            self.assertEqual(next(opened.consume("work", auto_ack=True, inactivity_timeout=TIMEOUT))[2], b"routed")
        self.assertIn("rabbitmq_queues", get(broker, 15692, "/metrics"))
        enabled = broker.exec("rabbitmq-plugins", "list", "--enabled", "--minimal").split()
        self.assertLessEqual({"rabbitmq_management", "rabbitmq_shovel"}, set(enabled))

    def test_the_keys_of_rabbitmq_conf(self):
        project = self.compose("tuned").up()
        broker = project["broker"]
        admin = {"login": ("admin", "tuned"), "port": 5680}
        self.pass_message(broker, **admin)
        self.assert_refused(broker, login=("operator", "local"), port=5680)
        with connect(broker, **admin) as connection:
            tuned = connection._impl.params
            self.assertEqual((tuned.heartbeat, tuned.channel_max, tuned.frame_max), (25, 100, 65536))
        self.assertEqual(api(broker, "cluster-name", admin["login"], 15680), {"name": "tuned"})
        node = eventually("statistics", lambda: next((n for n in api(broker, "nodes", admin["login"], 15680) if "mem_limit" in n), None))
        self.assertEqual((node["name"], node["mem_limit"], node["disk_free_limit"]), ("rabbit@broker", 2**30, 10**7))
        eventually("metrics per queue", lambda: 'queue="orders"' in get(broker, 15690, "/metrics"))
        broker.wait_for_log(STARTED)
        eventually("a log file", lambda: STARTED in broker.exec("cat", "/var/log/rabbitmq/broker.log"))

        # Definitions are imported at every start, over the existing data.
        publish(broker, "orders", b"kept", **admin)
        project.down()
        definitions = project.directory / "definitions.json"
        definitions.write_text(definitions.read_text().replace('"tuned"', '"changed"'))
        broker = project.up()["broker"]
        broker.wait_for_log(STARTED)
        self.assertEqual(receive(broker, "orders", login=("admin", "changed"), port=5680), b"kept")

    def test_erlang_terms_and_an_unknown_user(self):
        broker = self.compose("erlang-terms").up()["broker"]
        self.assertEqual(broker.user(), 4242)
        self.pass_message(broker, port=5690)
        with channel(broker, port=5690) as opened:
            opened.queue_declare("imported", passive=True)
            self.assertEqual(opened.connection._impl.params.heartbeat, 15)
        self.assertEqual(api(broker, "overview", port=15695)["node"], "bunny@old")

    def test_login_by_certificate(self):
        project = self.compose("certificates")
        tls = certificates.create(project.directory / "tls")
        broker = project.up()["broker"]
        self.pass_message(broker, port=5671, ssl_options=tls, credentials=pika.credentials.ExternalCredentials())
        self.assertEqual(api(broker, "whoami", ("client", "for-http"), 15700)["name"], "client")
        self.assert_refused(broker, login=("client", "for-http"))

    @warren_only
    def test_other_plugins_and_recent_keys(self):
        project = self.compose("plugins").up()
        broker = project["broker"]
        device = ("device", "sensor")
        self.pass_message(broker, login=device)
        with channel(broker, login=device) as opened:
            opened.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
            opened.queue_bind("greetings", "later")
            opened.basic_publish("later", "", b"delayed", pika.BasicProperties(headers={"x-delay": 100}))
            with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "ACCESS_REFUSED"):
                opened.queue_declare("forbidden", durable=True)
        self.assertEqual(receive(broker, "greetings", login=device), b"delayed")
        self.assertRegex(broker.log(), "WARN.*rabbitmq_top")
        self.assertIn("port: 1883, protocol: mqtt", broker.exec("rabbitmq-diagnostics", "listeners"))
        self.assertEqual([queue["name"] for queue in api(project["preloaded"], "queues")], ["imported"])

    def test_a_cluster_with_classic_peer_discovery(self):
        project = self.compose("cluster").up()
        nodes = list(project.containers.values())
        self.wait_for_cluster(nodes)
        self.pass_message(nodes[0], nodes[2])
        self.assertIn("rabbit@rabbit-3", nodes[1].exec("rabbitmqctl", "cluster_status"))
        publish(nodes[1], "orders", b"kept")
        # All addresses change.
        project.down()
        self.wait_for_cluster(project.up().containers.values())
        self.assertEqual(receive(project["rabbit-2"], "orders"), b"kept")

    # RabbitMQ would need `-proto_dist inet6_tcp`.
    @warren_only
    def test_a_cluster_on_an_ipv6_only_network(self):
        self.network.families = (6,)
        nodes = list(self.compose("cluster").up().containers.values())
        self.wait_for_cluster(nodes)
        self.pass_message(nodes[0], nodes[2])

    @warren_only
    def test_a_node_that_cannot_send_to_its_peers_is_unhealthy_and_reports_why(self):
        project = self.compose("cluster")
        self.network.families = (6,)
        self.network.add_host("rabbit-2")
        self.network.families = (4,)
        node = project.start("rabbit-1")
        node.wait_for_log("this machine has no IPv6 route to the seed [fd00:2::")
        check = node.try_exec(*node.health_check)
        self.assertNotEqual(check.returncode, 0)
        self.assertIn("no IPv6 route", check.stdout)

    @warren_only
    def test_a_volume_with_rabbitmqs_data_is_refused(self):
        volume = self.network.directory / "used"
        node = volume / "mnesia/rabbit@before"
        (node / "msg_stores/vhosts").mkdir(parents=True)
        (node / "schema.DAT").write_text("schema")
        (node / "cluster_nodes.config").write_text("{[rabbit@before],[rabbit@before]}.")
        files = set(volume.rglob("*"))
        broker = self.start(mounts=[Mount(volume, "/var/lib/rabbitmq")])
        self.assertNotEqual(broker.wait(), 0)
        self.assertIn("warren migrate", broker.log())
        self.assertIn("--renew-anon-volumes", broker.log())
        self.assertEqual(set(volume.rglob("*")), files)
        self.assertEqual({path.stat().st_uid for path in (volume, *files)}, {0})
