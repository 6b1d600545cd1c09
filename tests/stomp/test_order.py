"""The order of effects and replies on one connection, and clients that come and go, on three nodes."""

import concurrent.futures
import unittest

from tests.stomp.harness import StompCluster
from tests.stomp.wire import encode


def labels(frames):
    """A receipt's or an error's ID in capitals, and a message's body."""
    return [frame.body.decode() if frame.command == "MESSAGE" else frame.headers["receipt-id"].upper() for frame in frames]


class Order(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.broker = cls.enterClassContext(StompCluster()).broker()

    def tearDown(self):
        self.broker.close()

    def test_a_receipt_precedes_the_deliveries_that_its_frame_causes(self):
        # One round for each node, so that the queue's leader is both local and remote.
        for name in ("a", "b", "c"):
            client = self.broker.connect()
            queue = {"destination": f"/queue/caused-{name}"}
            # Each receipt must wait for the confirm of this message.
            other = encode("SEND", {"destination": "/queue/other"})

            def exchange(data, expected, client=client):
                client.stream.write(data)
                frames = client.take(len(expected))
                self.assertEqual(labels(frames), expected)
                return frames[-1].headers.get("ack")

            subscribe = encode("SUBSCRIBE", queue | {"id": "s", "ack": "client", "prefetch-count": 1, "receipt": "subscribe"})
            held = exchange(encode("SEND", queue, b"1") + encode("SEND", queue, b"2") + other + subscribe, ["SUBSCRIBE", "1"])
            held = exchange(other + encode("NACK", {"id": held, "receipt": "nack"}), ["NACK", "1"])
            held = exchange(other + encode("ACK", {"id": held, "receipt": "ack"}), ["ACK", "2"])
            held = exchange(encode("ACK", {"id": held}) + other + encode("SEND", queue | {"receipt": "send"}, b"3"), ["SEND", "3"])
            transaction = {"transaction": "t"}
            exchange(encode("ACK", {"id": held}) + encode("BEGIN", transaction) + encode("SEND", queue | transaction, b"4")
                     + encode("SEND", {"destination": "/queue/other"} | transaction)
                     + encode("COMMIT", transaction | {"receipt": "commit"}), ["COMMIT", "4"])

    def test_a_client_receives_its_own_messages_in_order_before_it_unsubscribes(self):
        client = self.broker.connect()
        count = 300
        frames = [encode("SUBSCRIBE", {"destination": "/topic/own", "id": "s"})]
        for number in range(count):
            send = {"destination": "/topic/own", "receipt": f"r{number}"}
            if number % 50 == 49:
                frames += [encode(command, {"transaction": "t"} | headers, body) for command, headers, body in
                           [("BEGIN", {}, b""), ("SEND", send, b"%d" % number), ("COMMIT", {}, b"")]]
            else:
                frames.append(encode("SEND", send, b"%d" % number))
        client.stream.write(b"".join(frames) + encode("UNSUBSCRIBE", {"id": "s", "receipt": "end"}))
        seen = labels(client.take(2 * count + 1))
        self.assertEqual([label for label in seen if label.isdigit()], [str(number) for number in range(count)])
        self.assertEqual([number for number in range(count) if seen.index(f"R{number}") > seen.index(str(number))], [])
        self.assertEqual(seen[-1], "END")

    def test_an_error_follows_the_receipts_of_earlier_frames(self):
        client = self.broker.connect()
        client.send("/queue/before")
        destinations = ["/queue/before", "/unknown/a", "/queue/before", "/exchange/missing"]
        client.stream.write(b"".join(encode("SEND", {"destination": it, "receipt": n}) for n, it in enumerate(destinations)))
        self.assertEqual([(frame.command, frame.headers["receipt-id"]) for frame in client.until_closed()],
                         [("RECEIPT", "0"), ("ERROR", "1"), ("RECEIPT", "2"), ("ERROR", "3")])

    def test_a_leaving_subscriber_fails_neither_a_sender_nor_another_subscriber(self):
        def visit(client, headers):
            for _ in range(25):
                client.subscribe("/topic/busy", **headers)
                client.ok("UNSUBSCRIBE", id="s")

        sender = self.broker.connect()
        kinds = [{}, {"x_queue_name": "shared"}, {"x_queue_name": "shared"}]
        with concurrent.futures.ThreadPoolExecutor() as pool:
            visitors = [pool.submit(visit, self.broker.connect(), headers) for headers in kinds]
            while not all(visitor.done() for visitor in visitors):
                sender.send("/topic/busy")
            for visitor in visitors:
                visitor.result()
