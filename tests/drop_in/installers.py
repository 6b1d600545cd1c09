"""Clusters in the patterns of kolla-ansible, openstack-helm and Bitnami's chart, with a rolling restart of each."""

from concurrent.futures import ThreadPoolExecutor

from tests.drop_in import kolla
from tests.drop_in.engine.containers import Container, Spec, eventually
from tests.drop_in.engine.kubernetes import StatefulSet
from tests.drop_in.support import HERE, Case, api, publish, receive, warren_only

ADMIN = ("admin", "from-the-chart")


@warren_only
class Installers(Case):
    def settle(self, nodes: list[Container], login: tuple[str, str]) -> None:
        """Waits until the nodes are one cluster, and each has a replica of each queue."""
        self.wait_for_cluster(nodes, login)
        eventually("in sync", lambda: all(len(queue["in_sync"]) == len(nodes) for queue in api(nodes[0], "queues", login)))

    def roll(self, manifest: str) -> StatefulSet:
        """Installs a StatefulSet, replaces one pod at a time, and then all at once."""
        broker = self.apply((HERE / "setups" / manifest).read_text()).up()
        self.wait_for_cluster(broker.pods.values(), ADMIN)
        publish(broker.pods[2], "orders", b"kept", login=ADMIN)
        for ordinal in (2, 1, 0):
            self.settle(list(broker.pods.values()), ADMIN)
            broker.delete(ordinal)
            self.pass_message(*broker.pods.values(), login=ADMIN)
            broker.up()
        broker.lose_power()
        self.settle(list(broker.up().pods.values()), ADMIN)
        self.assertEqual(receive(broker.pods[0], "orders", login=ADMIN), b"kept")
        return broker

    def test_openstack_helm(self):
        broker = self.roll("openstack-helm.yaml")
        # After a scale-down, a job that has only the cookie removes the surplus nodes.
        cookie = broker.data("Secret", "bus")["cookie"]
        job = self.start(entrypoint=["sleep", "infinity"], user="999:0", read_only=True)
        job.exec("sh", "-c", f"echo {cookie} >/var/lib/rabbitmq/.erlang.cookie")
        first, last = (api(broker.pods[ordinal], "overview", ADMIN)["node"] for ordinal in (0, 2))
        job.exec("rabbitmqctl", "-l", "-n", last, "stop_app")
        job.exec("rabbitmqctl", "-l", "-n", first, "forget_cluster_node", last)
        self.assertNotIn(last, job.exec("rabbitmqctl", "-l", "-n", first, "cluster_status"))
        self.pass_message(broker.pods[0], broker.pods[1], login=ADMIN)

    def test_bitnamis_chart(self):
        broker = self.roll("bitnami-chart.yaml")
        # The hook waits while its node is needed for the majority.
        broker.kill(2)
        hook = broker.container["lifecycle"]["preStop"]["exec"]["command"]
        eventually("critical", lambda: broker.pods[1].try_exec("rabbitmq-queues", "check_if_node_is_quorum_critical").returncode == 69)
        self.assertEqual(broker.pods[1].try_exec("timeout", "2", *hook).returncode, 124)
        self.assertIn("may cause an outage", broker.pods[1].exec(hook[0], "-t", "11"))
        self.assertEqual(broker.pods[1].try_exec("rabbitmq-diagnostics", "check_running").returncode, 69)

    def test_kolla_ansible(self):
        controllers = [kolla.Controller(self.network.add_host(f"control-{number}")) for number in (1, 2, 3)]
        for controller in controllers:
            controller.bootstrap()
        nodes = [controller.start() for controller in controllers]
        nodes[0].exec("rabbitmqctl", "enable_feature_flag", "all")
        self.wait_for_cluster(nodes, kolla.LOGIN)
        publish(nodes[2], "orders", b"kept", login=kolla.LOGIN)
        for index, controller in enumerate(controllers):
            self.settle(nodes, kolla.LOGIN)
            nodes[index].wait_until_healthy()
            # A toolbox on the same host has the cookie, but not the node's volume.
            toolbox = Container(controller.host, Spec(nodes[index].spec.image, entrypoint=["sleep", "infinity"]))
            toolbox.exec("sh", "-c", f"echo {kolla.COOKIE} >/var/lib/rabbitmq/.erlang.cookie")
            toolbox.exec("env", "HOME=/root", "rabbitmq-upgrade", "-n", "rabbit", "drain")
            self.assertIn('"is_under_maintenance":true', toolbox.exec("rabbitmq-diagnostics", "--formatter", "json", "status"))
            nodes[index].stop()
            nodes[index] = controller.start()
        self.settle(nodes, kolla.LOGIN)
        self.assertEqual(receive(nodes[0], "orders", login=kolla.LOGIN), b"kept")

        # `kolla-ansible rabbitmq-reset-state` runs each step on all hosts in parallel.
        with ThreadPoolExecutor() as pool:
            for step in ("stop_app", "force_reset", "start_app", "await_online_nodes 3"):
                list(pool.map(Container.exec, nodes, ["sh"] * 3, ["-c"] * 3, [f"rabbitmqctl {step}"] * 3))
        self.wait_for_cluster(nodes, kolla.LOGIN)
        self.assertEqual(api(nodes[1], "queues", kolla.LOGIN), [])
