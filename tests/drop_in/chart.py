"""Runs the Helm chart and the kustomization. They need their tools, so `manifests.sh` renders them and selects this module."""

import concurrent.futures
import os
import pathlib
import re
import threading
import time
import unittest.mock

import yaml
from tests.drop_in import certificates
from tests.drop_in.engine.containers import TIMEOUT, Network, eventually
from tests.drop_in.engine.kubernetes import NAMESPACE, StatefulSet
from tests.drop_in.support import PORTS, REPOSITORY, TLS_PORTS, Case, api, connect, publish, receive

RENDERED = pathlib.Path(os.environ["RENDERED"])


def secret(name: str, data: dict[str, str]) -> str:
    return yaml.safe_dump({"kind": "Secret", "metadata": {"name": name}, "stringData": data}, explicit_start=True)


class Chart(Case):
    def check_inside_and_outside(self, file: str, name: str, secrets: tuple[str, str], outside_brokers: list[str]) -> None:
        """Runs clients with TLS in both networks at the same time. `secrets` names the credentials and the certificate."""
        directory = self.network.directory / "tls"
        login = ("shop", "existing")
        domain = f"{name}-nodes.{NAMESPACE}.svc"
        certificates.create(directory, f"*.{domain}", "*.example.com", "localhost")
        manifest = (RENDERED / file).read_text()
        manifest += secret(secrets[0], {"user": login[0], "password": login[1], "secret": os.urandom(22).hex()})
        manifest += secret(secrets[1], {"tls.crt": (directory / "server.pem").read_text(), "tls.key": (directory / "server-key.pem").read_text()})
        cluster = self.apply(manifest).up()
        self.wait_for_cluster(cluster.pods.values(), login)
        host, _, port = outside_brokers[0].rpartition(":")
        ports = {"kafka": int(port), "stream": 5553 if port == "9095" else int(port) + 1}
        with concurrent.futures.ThreadPoolExecutor() as pool:
            outside = pool.submit(self.run_clients, host, ports, login, self.outside(cluster), directory / "ca.pem")
            inside = self.run_clients(f"{name}-1.{domain}", TLS_PORTS, login, authority=directory / "ca.pem")
        self.assertEqual((inside, outside.result()), ([f"{name}-{n}.{domain}:9093" for n in range(3)], outside_brokers))
        self.assertEqual(self.run_clients(cluster.pods[2].address, PORTS, login), [f"{name}-{n}.{domain}:9092" for n in range(3)])

    def test_load_balancers_on_an_ipv6_only_network(self):
        self.network.families = (6,)
        brokers = [f"shop-warren-{ordinal}.example.com:9095" for ordinal in range(3)]
        self.check_inside_and_outside("load-balancers.yaml", "shop-warren", ("credentials", "certificate"), brokers)

    def test_node_ports_on_a_dual_stack_network(self):
        self.network.families = (4, 6)
        brokers = ["localhost:30100", "localhost:30102", "localhost:30104"]
        self.check_inside_and_outside("node-ports.yaml", "shop-warren", ("credentials", "certificate"), brokers)

    def test_the_kustomization(self):
        brokers = [f"warren-{ordinal}.example.com:9095" for ordinal in range(3)]
        self.check_inside_and_outside("kustomized.yaml", "warren", ("warren", "warren-tls"), brokers)

    def test_pods_that_start_together_find_each_other_when_their_names_appear(self):
        for _ in range(3):
            if self.forms_before_gossip_resolves_again():
                return
            self.network.close()
            directory = self.network.directory / "next"
            directory.mkdir()
            self.network = Network(directory)
        self.fail("the pods found each other only after gossip had resolved their names again")

    def forms_before_gossip_resolves_again(self) -> bool:
        """Gossip resolves names once a minute, so a run that takes longer on a busy machine is inconclusive."""
        cluster = self.apply((RENDERED / "default.yaml").read_text())
        next_resolution = time.monotonic() + 60
        # The Service lists no pod yet.
        with unittest.mock.patch.object(self.network, "publish_names"):
            for ordinal in range(3):
                cluster.create(ordinal)
            for pod in cluster.pods.values():
                pod.wait_for_log("found 1 of 3 nodes" if pod is cluster.pods[0] else "start warren-0")
                self.assertFalse(cluster.passes(pod, cluster.container["readinessProbe"]))
        self.network.publish_names()
        cluster.up()
        return time.monotonic() < next_resolution

    def test_pods_recover_while_the_first_is_down_and_a_rollout_waits_for_it(self):
        cluster = self.apply((RENDERED / "default.yaml").read_text()).up()
        login = ("admin", cluster.data("Secret", "warren")["password"])
        self.wait_for_cluster(cluster.pods.values(), login)
        publish(cluster.pods[0], "orders", b"kept", login=login)
        cluster.lose_power()
        for ordinal in (1, 2):
            cluster.create(ordinal)
        for pod in cluster.pods.values():
            cluster.wait_until_ready(pod)
        eventually("the first pod is down", lambda: sum(node["running"] for node in api(cluster.pods[2], "nodes", login)) == 2)
        with concurrent.futures.ThreadPoolExecutor() as pool:
            deletion = pool.submit(cluster.delete, 2)
            # Without the wait, the hook would end after 5 seconds.
            self.assertRaises(TimeoutError, deletion.result, 10)
            cluster.create(0)
            deletion.result(TIMEOUT)
        for ordinal in (1, 0):
            cluster.up().delete(ordinal)
        self.assertEqual(receive(cluster.up().pods[0], "orders", login=login), b"kept")

    def test_a_pod_starts_with_the_credentials_of_an_unreachable_bucket(self):
        keys = secret("bucket", {"credentials": "[default]\naws_access_key_id = id\naws_secret_access_key = key\n"})
        cluster = self.apply((RENDERED / "archive.yaml").read_text() + keys).up()
        login = ("admin", cluster.data("Secret", "warren")["password"])
        self.wait_for_cluster(cluster.pods.values(), login)
        self.assertEqual(api(cluster.pods[0], "archive", login)["url"], "s3://shop/warren")

    def test_values_take_effect(self):
        directory = self.network.directory / "tls"
        login = ("shop", "existing")
        tls = certificates.create(directory)
        secrets = secret("credentials", {"user": login[0], "password": login[1], "secret": os.urandom(22).hex()})
        secrets += secret("certificate", {"tls.crt": (directory / "server.pem").read_text(), "tls.key": (directory / "server-key.pem").read_text()})
        node = self.apply((RENDERED / "custom.yaml").read_text() + secrets).up().pods[0]
        self.wait_for_cluster([node], login)
        self.pass_message(node, login=login, port=5671, ssl_options=tls)
        with connect(node, login) as connection:
            self.assertEqual((connection._impl.params.channel_max, connection._impl.params.heartbeat), (9, 20))
        self.assertEqual([policy["name"] for policy in api(node, "policies", login)], ["from-the-chart"])
        listeners = {it["protocol"]: it["port"] for it in api(node, "overview", login)["listeners"]}
        for name, ports in (("mqtt", [1883, 8883, 15675, 15676]), ("stomp", [61613, 61614, 15674, 15673])):
            self.assertEqual([listeners.get(it) for it in (name, f"{name}/ssl", f"http/web-{name}", f"https/web-{name}")], ports)


class Operations(Case):
    """The manual's procedures, with real nodes. control_plane.py checks how Helm and Kubernetes carry them out."""

    LOGIN = ("admin", "existing")
    CLUSTER_SECRET = os.urandom(22).hex()

    def load(self, file: pathlib.Path) -> StatefulSet:
        """All manifests get the same Secret, as in an upgrade."""
        credentials = {"user": self.LOGIN[0], "password": self.LOGIN[1], "secret": self.CLUSTER_SECRET}
        return self.apply(file.read_text() + secret("warren", credentials))

    def install(self, file: pathlib.Path) -> StatefulSet:
        cluster = self.load(file).up()
        self.wait_for_cluster(cluster.pods.values(), self.LOGIN)
        publish(cluster.pods[0], "orders", b"kept", login=self.LOGIN)
        return cluster

    def check_complete(self, cluster: StatefulSet) -> None:
        self.wait_for_cluster(cluster.up().pods.values(), self.LOGIN)
        self.assertEqual(receive(cluster.pods[max(cluster.pods)], "orders", login=self.LOGIN), b"kept")

    def check_empty_pods_wait(self, cluster: StatefulSet, ordinals: list[int], reason: str) -> None:
        for ordinal in ordinals:
            cluster.create(ordinal)
        for pod in cluster.pods.values():
            pod.wait_for_log(reason)
            self.assertFalse(cluster.passes(pod, cluster.container["readinessProbe"]))
        self.check_complete(cluster)

    def test_the_template_does_not_depend_on_replicas(self):
        expected = self.load(RENDERED / "default.yaml").spec["template"]
        for replicas in (1, 5, 9):
            self.assertEqual(self.load(RENDERED / f"replicas-{replicas}.yaml").spec["template"], expected)

    def test_pods_from_kubectl_scale_wait_for_a_single_pod(self):
        cluster = self.install(RENDERED / "replicas-1.yaml")
        cluster.lose_power()
        cluster.spec["replicas"] = 3
        self.check_empty_pods_wait(cluster, [1, 2], "start warren-0")

    def test_an_empty_majority_of_the_chart_forms_no_cluster(self):
        cluster = self.install(RENDERED / "default.yaml")
        cluster.lose_power()
        cluster.delete_claims(0)
        self.check_empty_pods_wait(self.load(RENDERED / "replicas-5.yaml"), [0, 3, 4], "found 3 of 5 nodes")

    def test_an_empty_majority_of_the_manifest_forms_no_cluster(self):
        cluster = self.install(REPOSITORY / "deploy/kubernetes/warren.yaml")
        cluster.lose_power()
        cluster.delete_claims(0)
        cluster.spec["replicas"] = 5
        self.check_empty_pods_wait(cluster, [0, 3, 4], "start warren-1 and warren-2")

    def test_scale_down_and_up_again(self):
        cluster = self.install(RENDERED / "replicas-5.yaml")
        manual = (REPOSITORY / "docs/getting-started/install.md").read_text()
        command = re.search(r"kubectl exec warren-0 -- (warren node decommission .*)", manual)[1].replace("SECRET", self.LOGIN[1])

        def restart_after_exit(ordinal: int) -> None:
            """The kubelet restarts a container immediately, and backs off after its second exit."""
            cluster.pods[ordinal].wait()
            with kubelet:
                cluster.kill(ordinal)
                cluster.create(ordinal)
            cluster.pods[ordinal].wait()

        kubelet = threading.Lock()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            restarts = pool.map(restart_after_exit, (3, 4))
            cluster.pods[0].exec(*command.split())
            list(restarts)
        for ordinal in (3, 4):
            cluster.kill(ordinal)
            cluster.delete_claims(ordinal)
        self.wait_for_cluster(cluster.pods.values(), self.LOGIN)
        self.check_complete(cluster)

    def test_every_pod_reaches_the_primary_before_and_after_a_failover(self):
        cluster = self.install(RENDERED / "primary-backup.yaml")

        def check_primary(name: str, in_sync: int) -> None:
            def leads() -> bool:
                queue = api(cluster.pods[2], "queues/%2F/orders", self.LOGIN)
                return (queue.get("leader") or "").endswith(name) and len(queue["in_sync"]) == in_sync

            eventually(f"{name} is the primary", leads)
            for pod in cluster.pods.values():
                cluster.wait_until_ready(pod)
                self.pass_message(pod, login=self.LOGIN)

        check_primary("warren-0", in_sync=2)
        cluster.kill(0)
        check_primary("warren-1", in_sync=1)
