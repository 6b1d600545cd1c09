"""Imports the definitions of a running RabbitMQ with mirrored queues. An application must work with them, and the
export must equal the import. from_rabbitmq.sh runs this script.

    definitions.py PORT_OF_RABBITMQS_API
"""

import json
import sys

import pika
from tests.support.cluster import Cluster, eventually, request

SHOP = {
    "vhosts/store": {},
    "users/clerk": {"password": "a secret", "tags": "monitoring"},
    "permissions/store/clerk": {"configure": "", "write": "^sales$", "read": ".*"},
    "policies/store/ha": {"pattern": "^orders", "apply-to": "queues", "definition": {
        "ha-mode": "exactly", "ha-params": 2, "ha-sync-mode": "automatic", "dead-letter-exchange": "amq.fanout"}},
    "operator-policies/store/cap": {"pattern": "", "apply-to": "queues", "definition": {"max-length": 1000}},
    "vhost-limits/store/max-queues": {"value": 10},
    "exchanges/store/sales": {"type": "topic", "durable": True},
    "queues/store/orders": {"durable": True, "arguments": {"x-max-priority": 3}},
    "queues/store/failed": {"durable": True, "arguments": {"x-queue-type": "quorum"}},
    "bindings/store/e/sales/q/orders": {"routing_key": "order.#"},
    "bindings/store/e/amq.fanout/q/failed": {},
}
KINDS = ("vhosts", "users", "permissions", "policies", "parameters", "exchanges", "queues", "bindings")


def ask(method, path, body=None):
    with request(f"http://127.0.0.1:{sys.argv[1]}/api/{path}", method, body) as answer:
        return answer.read()


def main():
    for path, body in SHOP.items():
        ask("POST" if path.startswith("bindings") else "PUT", path, body)
    exported = ask("GET", "definitions")
    ask("DELETE", "vhosts/store")
    ask("DELETE", "users/clerk")
    with Cluster() as cluster:
        one, two, three = cluster.nodes
        (cluster.data / "all.json").write_bytes(exported)
        one.warren("definitions", "import", str(cluster.data / "all.json"))
        clerk = two.parameters(virtual_host="store", credentials=pika.PlainCredentials("clerk", "a secret"))
        with pika.BlockingConnection(clerk) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.basic_publish("sales", "order.new", b"apples", mandatory=True)
            channel.basic_reject(channel.basic_get("orders")[0].delivery_tag, requeue=False)
            assert eventually("dead-lettered", lambda: channel.basic_get("failed")[2]) == b"apples"
        assert len(three.get("/api/queues/store/orders")["synchronised_slave_nodes"]) == 1
        theirs = json.loads(exported)
        ours = three.get("/api/definitions")
        for kind in KINDS:
            assert len(theirs[kind]) == len(ours[kind]), (theirs[kind], ours[kind])
            # Ours also have the fields of later versions.
            for row in theirs[kind]:
                assert any(own | row == own for own in ours[kind]), (row, ours[kind])
    print("definitions: the application runs on RabbitMQ's export, and all of it is exported again")


if __name__ == "__main__":
    main()
