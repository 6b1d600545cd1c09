"""A named publisher's messages are stored in batches, and deduplicated one by one."""

import random
import unittest

from tests.stream.harness import StreamCluster
from tests.stream.wire import LAST, OK, Client, data, entry, u8, u64


class Deduplication(unittest.TestCase):
    def test_overlapping_frames_store_each_new_message_once_across_a_failover(self):
        cluster = self.enterContext(StreamCluster())
        leader, *survivors = cluster.nodes

        def connect(node) -> Client:
            client = Client(node.listener("stream"))
            self.addCleanup(client.close)
            return client

        self.assertEqual(connect(leader).code("create", "s", {"queue-leader-locator": "client-local"}), OK)
        publishers = [connect(node) for node in survivors]
        for publisher in publishers:
            self.assertEqual(publisher.code("declare_publisher", u8(0), "p", "s"), OK)
        choices = random.Random(1)
        stored = [0]
        publishers[0].publish(0, [(0, entry(data(b"0")))])
        for turn in range(40):
            publisher = publishers[turn % 2]
            sent = []
            for _ in range(choices.randint(1, 8)):
                # A frame begins before, at or after the highest ID, and has gaps, repeats and steps back.
                numbers = [max(stored[-1] + choices.randint(-12, 2), 0)]
                for _ in range(choices.randint(0, 15)):
                    numbers.append(max(numbers[-1] + choices.choice([1] * 12 + [3, 0, -2]), 0))
                publisher.send("publish", u8(0), [u64(number) + entry(data(b"%d" % number)) for number in numbers])
                sent += numbers
                for number in numbers:
                    stored += [number] * (number > stored[-1])
            if turn == 20:
                leader.kill()
            confirmed = []
            while len(confirmed) < len(sent):
                reader = publisher.receive("confirm")
                confirmed += [reader.unpack("Q") for _ in range(reader.unpack("BI")[1])]
            self.assertEqual(confirmed, sent)
        self.assertEqual(publishers[0].number("query_sequence", "p", "s"), [OK, stored[-1]])

        batch = range(stored[-1] + 1, stored[-1] + 11)
        publishers[0].publish(0, [(number, entry(data(b"%d" % number))) for number in batch])
        expected = [(offset, None, data(b"%d" % number)) for offset, number in enumerate([*stored, *batch])]
        publishers[0].subscribe(0, "s")
        self.assertEqual(publishers[0].read_until(len(expected) - 1), expected)
        publishers[1].subscribe(0, "s", LAST)
        self.assertEqual(publishers[1].chunk(), expected[-len(batch):], "the last frame is one batch")
