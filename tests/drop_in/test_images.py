"""Warren's own image, with the Compose file and the manifest in deploy."""

import shutil
import subprocess

import pika
from tests.drop_in.engine.containers import eventually
from tests.drop_in.engine.images import Builder, Image
from tests.drop_in.engine.kubernetes import NAMESPACE
from tests.drop_in.support import (
    PORTS,
    RABBITMQ,
    REPOSITORY,
    TLS_PORTS,
    WORK,
    Case,
    builder,
    connect,
    publish,
    receive,
    warren_only,
)

SECRET = """
---
kind: Secret
metadata: {name: warren}
stringData: {user: admin, password: from-the-secret, secret: 2Zq7l0yJm5cVxR8tHn3WbK6dPf9sGu1AeYo4TiLwC0Nh}
"""


@warren_only
class Images(Case):
    def test_both_images_have_ca_certificates(self):
        for image in ("warren", RABBITMQ):
            check = self.start(image, entrypoint=["test", "-s", "/etc/ssl/certs/ca-certificates.crt"])
            self.assertEqual(check.wait(), 0, image)

    def test_no_image_is_built_from_a_program_that_does_not_run_or_is_not_warren(self):
        with open(WORK / "program/usr/bin/warren", "rb") as whole:
            truncated = whole.read(100_000)
        with open(shutil.which("true"), "rb") as whole:
            other = whole.read()
        for name, content in (("truncated", truncated), ("other", other)):
            program = self.network.directory / name / "usr/bin/warren"
            program.parent.mkdir(parents=True)
            program.write_bytes(content)
            program.chmod(0o755)
            images = builder().images | {"program": Image((program.parents[2],))}
            wrong = Builder(images, builder().cache, builder().scratch)
            for target in ("warren", "rabbitmq"):
                with self.assertRaisesRegex(AssertionError, "(?m)^the program is not Warren"):
                    wrong.build(REPOSITORY / "deploy/container/Dockerfile", REPOSITORY, target)

    def test_the_build_script_names_the_wrong_input(self):
        for name, engine, message in (("cut.tar.gz", "true", "could not unpack the archive {file}"),
                                      ("cut.deb", "true", "could not unpack the package {file}"),
                                      ("cut.deb", "nonesuch", "ENGINE=nonesuch is not a command")):
            file = self.network.directory / name
            file.write_text("damaged")
            done = subprocess.run(["env", f"ENGINE={engine}", REPOSITORY / "deploy/container/build.sh", file],
                                  capture_output=True, text=True, check=False)
            self.assertEqual(done.returncode, 2, done.stderr)
            self.assertIn(message.format(file=file.resolve()), done.stderr)

    def test_the_default_image_keeps_its_secure_defaults(self):
        node = self.start("warren", read_only=True, capabilities=(), environment={"RABBITMQ_DEFAULT_PASS": "not-read"})
        node.wait_until_healthy()
        self.assertEqual(node.user(), 5672)
        eventually("the node serves", lambda: node.try_exec("warren", "queues").returncode == 0)
        with self.assertRaises(pika.exceptions.ProbableAuthenticationError):
            connect(node)
        node.stop()

    def test_the_health_check_fails_without_a_node(self):
        idle = self.start("warren", entrypoint=["sleep", "infinity"])
        self.assertNotEqual(idle.try_exec(*idle.health_check).returncode, 0)

    def test_compose_forms_a_cluster(self):
        project = self.compose(REPOSITORY / "deploy/container").up()
        nodes = [project[f"node-{number}"] for number in (1, 2, 3)]
        self.wait_for_cluster(nodes)
        self.pass_message(nodes[0], nodes[2])
        self.assertEqual(self.run_clients("node-2", PORTS), ["node-1:9092", "node-2:9092", "node-3:9092"])
        published = self.run_clients("127.0.0.1", PORTS | {"web-stomp": 15681}, outside=self.outside(project))
        self.assertEqual(published, ["127.0.0.1:9092", "127.0.0.1:9093", "127.0.0.1:9094"])

    def test_compose_serves_all_protocols_with_tls(self):
        project = self.compose(REPOSITORY / "deploy/container", "compose.tls.yaml").up()
        self.wait_for_cluster([project[f"node-{number}"] for number in (1, 2, 3)])
        authority = self.network.directory / "ca.pem"
        authority.write_text(project["node-1"].exec("cat", "/etc/warren-tls/ca.pem"))
        inside = self.run_clients("node-2", TLS_PORTS | {"amqp": 5671, "https": 15672}, authority=authority)
        self.assertEqual(inside, ["node-1:9093", "node-2:9093", "node-3:9093"])
        ports = {protocol: port + 10 for protocol, port in (PORTS | {"amqp": 5672, "web-stomp": 15681}).items()} | {"https": 15672}
        published = self.run_clients("localhost", ports, outside=self.outside(project), authority=authority)
        self.assertEqual(published, ["127.0.0.1:9102", "127.0.0.1:9103", "127.0.0.1:9104"])
        # A later start keeps the CA that clients trust.
        self.network.remove_host(project.containers.pop("certificate").host)
        self.assertEqual(project.start("certificate").wait(), 0)
        self.assertEqual(project["node-3"].exec("cat", "/etc/warren-tls/ca.pem"), authority.read_text())

    def test_a_single_container_directs_clients_to_the_address_that_they_used(self):
        self.network.families = (4, 6)
        environment = {"WARREN_KAFKA__LISTEN": "[::]:9092", "WARREN_STREAM__LISTEN": "[::]:5552", "WARREN_USERS__LOOPBACK_ONLY": "[]"}
        node = self.start("warren", environment=environment)
        self.wait_for_cluster([node])
        for address in node.host.addresses:
            self.assertEqual(self.run_clients(address, {"kafka": 9092, "stream": 5552}), [f"{address}:9092"])

    def test_the_manifest_forms_an_ipv6_cluster_that_survives_the_replacement_of_a_pod(self):
        self.network.families = (6,)
        cluster = self.apply((REPOSITORY / "deploy/kubernetes/warren.yaml").read_text() + SECRET).up()
        login = ("admin", "from-the-secret")
        self.wait_for_cluster(cluster.pods.values(), login)
        publish(cluster.pods[0], "orders", b"kept", login=login)
        cluster.delete(0)
        self.wait_for_cluster(cluster.up().pods.values(), login)
        self.assertEqual(receive(cluster.pods[0], "orders", login=login), b"kept")
        brokers = self.run_clients(cluster.pods[1].address, PORTS, login)
        self.assertEqual(brokers, [f"warren-{ordinal}.warren-nodes.{NAMESPACE}.svc:9092" for ordinal in range(3)])
