"""Runs the Helm chart and the kustomization. They need their tools, so `manifests.sh` renders them and selects this module."""

import concurrent.futures
import os
import pathlib
import time
import unittest.mock

import yaml
from tests.drop_in import certificates
from tests.drop_in.engine.containers import TIMEOUT, Network, eventually
from tests.drop_in.engine.kubernetes import NAMESPACE
from tests.drop_in.support import PORTS, TLS_PORTS, Case, api, connect, publish, receive

RENDERED = pathlib.Path(os.environ["RENDERED"])


def secret(name: str, data: dict[str, str]) -> str:
    return yaml.safe_dump({"kind": "Secret", "metadata": {"name": name}, "stringData": data}, explicit_start=True)


class Chart(Case):
    def check_inside_and_outside(self, file: str, name: str, secrets: tuple[str, str], outside_brokers: list[str]) -> None:
        """Runs clients with TLS in both networks at the same time. `secrets` names the credentials and the certificate."""
        directory, login, domain = self.network.directory / "tls", ("shop", "existing"), f"{name}-nodes.{NAMESPACE}.svc"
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
                pod.wait_for_log("found 1 of 3 nodes")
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

    def test_the_defaults_form_a_cluster_that_can_grow(self):
        cluster = self.apply((RENDERED / "default.yaml").read_text()).up()
        login = ("admin", cluster.data("Secret", "warren")["password"])
        self.wait_for_cluster(cluster.pods.values(), login)
        cluster.spec["replicas"] = 4
        self.wait_for_cluster(cluster.up().pods.values(), login)
        self.pass_message(cluster.pods[0], cluster.pods[3], login=login)

    def test_a_pod_starts_with_the_credentials_of_an_unreachable_bucket(self):
        keys = secret("bucket", {"credentials": "[default]\naws_access_key_id = id\naws_secret_access_key = key\n"})
        cluster = self.apply((RENDERED / "archive.yaml").read_text() + keys).up()
        login = ("admin", cluster.data("Secret", "warren")["password"])
        self.wait_for_cluster(cluster.pods.values(), login)
        self.assertEqual(api(cluster.pods[0], "archive", login)["url"], "s3://shop/warren")

    def test_values_take_effect(self):
        directory, login = self.network.directory / "tls", ("shop", "existing")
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
