"""A message for a no-ack consumer leaves its queue when it is written to the socket; see docs/applications/message-groups.md."""

import socket
import unittest

from tests.conformance.wire import frame, method_out
from tests.stomp.harness import StompCluster
from tests.stomp.wire import encode
from tests.support import amqp
from tests.support.cluster import TIMEOUT, confirming, eventually

SMALL = [b"first small message", b"last small message"]
# More than the buffers of both sockets hold.
LARGE = bytes(12 << 20)


def amqp_requests(queue):
    def method(channel, name, **arguments):
        return frame(1, channel, method_out(name, arguments))

    return b"".join([b"AMQP\x00\x00\x09\x01",
                     method(0, "connection.start-ok", mechanism="PLAIN", response=b"\0guest\0guest", locale="en_US"),
                     method(0, "connection.tune-ok", channel_max=1, frame_max=131072),
                     method(0, "connection.open", virtual_host="/"),
                     method(1, "channel.open"),
                     method(1, "basic.consume", queue=queue, no_ack=True)])


def stomp_requests(queue):
    return (encode("CONNECT", {"accept-version": "1.2", "login": "guest", "passcode": "guest"}.items())
            + encode("SUBSCRIBE", {"id": "1", "destination": f"/amq/queue/{queue}", "ack": "auto"}.items()))


class PartialWrites(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.node = cls.enterClassContext(StompCluster(nodes=1)).nodes[0]

    def check_that_only_the_unwritten_message_returns(self, queue, port, requests):
        channel = confirming(self.enterContext(self.node.connect()))
        channel.queue_declare(queue, durable=True)
        for body in [*SMALL, LARGE]:
            channel.basic_publish("", queue, body)
        with socket.create_connection((self.node.host, port), timeout=TIMEOUT) as consumer:
            consumer.sendall(requests(queue))
            received = b""
            while SMALL[-1] not in received:
                chunk = consumer.recv(4096)
                self.assertTrue(chunk, received)
                received += chunk
        eventually("requeued", lambda: amqp.ready(channel, queue))
        self.assertEqual([len(body) for _, _, body in amqp.drain(channel, queue)], [len(LARGE)])

    def test_amqp(self):
        self.check_that_only_the_unwritten_message_returns("amqp", self.node.port, amqp_requests)

    def test_stomp(self):
        self.check_that_only_the_unwritten_message_returns("stomp", self.node.listener("stomp"), stomp_requests)
