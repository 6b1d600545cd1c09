"""`peek` and `consume_event_stream`."""

import json
import subprocess

import pika
from tests.ctl.members import QUORUM, Members
from tests.support.cluster import confirming

PAYLOAD = "payload (max 64 bytes)"


class Observe(Members):
    def test_peek_leaves_a_queue_of_another_node_unchanged(self):
        first, second = self.start("first", "second")
        second.ctl("join_cluster", first.name)

        def peek(node, queue: str, position: int) -> dict:
            return json.loads(node.ctl("peek", queue, str(position), "--formatter", "json"))["message"]

        channel = confirming(self.enterContext(first.connect()))
        channel.queue_declare("orders", durable=True, arguments=QUORUM)
        channel.queue_declare("log", durable=True, arguments={"x-queue-type": "stream"})
        self.assertIn("does not have a message", second.ctl("peek", "orders", "1", status=69))
        # The messages exceed a delivery window.
        batch = channel.connection.channel()
        batch.tx_select()
        for number in range(1, 3000):
            batch.basic_publish("", "orders", f"{number:<2000}".encode())
        batch.tx_commit()
        channel.basic_publish("", "orders", b"\xff", pika.BasicProperties(message_id="last", headers={"kind": 7}))
        channel.basic_publish("", "orders", ("a" + "é" * 40).encode())
        self.assertEqual(peek(first, "orders", 3001)[PAYLOAD], "a" + "é" * 31)
        for node in (first, second):
            self.assertEqual(peek(node, "orders", 2999)[PAYLOAD], "2999".ljust(64))
            self.assertEqual(peek(node, "orders", 3000), {
                "message_id": "last", "header.kind": 7, "exchange": "", "routing_keys": ["orders"], PAYLOAD: "/w==",
                "payload_encoding": "base64"})
            self.assertIn("does not have a message", node.ctl("peek", "orders", "3002", status=69))
        method, _, body = channel.basic_get("orders")
        self.assertEqual((body.strip(), method.redelivered, method.message_count), (b"1", False, 3000))
        self.assertRegex(second.ctl("peek", "orders", "1"), r"payload \(max 64 bytes\) . 2 ")
        first.ctl("peek", "orders", "0", status=64)
        first.ctl("peek", "absent", "1", status=69)
        self.assertIn("stream", first.ctl("peek", "log", "1", status=69))

    def test_events_are_streamed_until_the_node_stops(self):
        (node,) = self.start("single")
        command = [node.target.programs / "rabbitmq-diagnostics", "consume_event_stream", "--pattern", r"^(queue|user)\.created"]
        stream = self.enterContext(subprocess.Popen(command, env=node.target.environment, stdout=subprocess.PIPE,
                                                    stderr=subprocess.PIPE, text=True))
        self.addCleanup(stream.kill)
        self.assertIn("Streaming events", stream.stderr.readline())
        node.publish("orders", b"one")
        node.ctl("add_user", "alice", "secret")
        self.assertEqual(node.ctl("list_queues", "name"), "orders\n")
        self.assertEqual(node.ctl("consume_event_stream", "--duration", "1", "--pattern", "^none"), "")
        node.ctl("consume_event_stream", "--pattern", "(", status=64)
        node.ctl("stop_app")
        output, _ = stream.communicate(timeout=60)
        events = [json.loads(line) for line in output.splitlines()]
        self.assertEqual([(event["event"], event["name"]) for event in events], [("queue.created", "orders"), ("user.created", "alice")])
        self.assertEqual((events[0]["vhost"], stream.returncode), ("/", 69))
