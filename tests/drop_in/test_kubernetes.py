"""The pods that third-party Helm charts create for RabbitMQ's image."""

from tests.drop_in.engine.kubernetes import NAMESPACE
from tests.drop_in.support import HERE, Case, api, publish, receive, warren_only

MANIFEST = (HERE / "setups/statefulset.yaml").read_text()
DOMAIN = f".broker-nodes.{NAMESPACE}.svc.cluster.local"
ADMIN = ("admin", "from-the-chart")


class Kubernetes(Case):
    def test_a_pod_keeps_its_messages(self):
        broker = self.apply(MANIFEST).up()
        self.assertEqual(api(broker.pods[0], "overview", ADMIN)["node"], f"rabbit@broker-0{DOMAIN}")
        publish(broker.pods[0], "orders", b"kept", login=ADMIN)
        broker.delete(0)
        self.assertEqual(receive(broker.up().pods[0], "orders", login=ADMIN), b"kept")

    def form_cluster(self, *configuration: str) -> None:
        broker = self.apply(MANIFEST)
        broker.spec["replicas"] = 3
        broker.objects["ConfigMap", "broker"]["data"]["rabbitmq.conf"] += "\n".join(configuration)
        self.wait_for_cluster(broker.up().pods.values(), ADMIN)
        publish(broker.pods[2], "orders", b"kept", login=ADMIN)
        broker.delete(0)
        self.wait_for_cluster(broker.up().pods.values(), ADMIN)
        # The first pod must become ready without a majority, or the others are never created.
        broker.lose_power()
        self.wait_for_cluster(broker.up().pods.values(), ADMIN)
        self.assertEqual(receive(broker.pods[0], "orders", login=ADMIN), b"kept")

    # RabbitMQ would need the Kubernetes API.
    @warren_only
    def test_kubernetes_peer_discovery(self):
        self.form_cluster("cluster_formation.peer_discovery_backend = rabbit_peer_discovery_k8s",
                          "cluster_formation.k8s.host = localhost",
                          "cluster_formation.k8s.address_type = hostname",
                          "cluster_formation.k8s.service_name = broker-nodes",
                          f"cluster_formation.k8s.hostname_suffix = {DOMAIN}",
                          "cluster_formation.node_cleanup.only_log_warning = true",
                          "cluster_partition_handling = autoheal")

    # RabbitMQ would need a DNS server with reverse records.
    @warren_only
    def test_dns_peer_discovery(self):
        self.form_cluster("cluster_formation.peer_discovery_backend = dns", "cluster_formation.dns.hostname = broker-nodes")
