"""Runs the Helm chart. It needs Helm, so `manifests.sh` renders the chart and selects this module."""

import os
import pathlib

import yaml
from tests.drop_in import certificates
from tests.drop_in.support import Case, api, connect

RENDERED = pathlib.Path(os.environ["RENDERED"])


def secret(name: str, data: dict[str, str]) -> str:
    return yaml.safe_dump({"kind": "Secret", "metadata": {"name": name}, "stringData": data}, explicit_start=True)


class Chart(Case):
    def test_the_defaults_form_a_cluster_that_can_grow(self):
        cluster = self.apply((RENDERED / "default.yaml").read_text()).up()
        login = ("admin", cluster.data("Secret", "warren")["password"])
        self.wait_for_cluster(cluster.pods.values(), login)
        cluster.spec["replicas"] = 4
        self.wait_for_cluster(cluster.up().pods.values(), login)
        self.pass_message(cluster.pods[0], cluster.pods[3], login=login)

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
