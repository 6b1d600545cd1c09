"""Several consumers read a stream from different positions while its leader is killed, and then it is read again from
the start. No consumer may see a gap, a duplicate or a reordering.

By hand, on a cluster of its own or on one that runs (`make cluster`):

    streams.py --messages 50000
    streams.py --messages 50000 --data data/cluster
"""

import argparse
import datetime
import pathlib
import threading
import time

from tests.support.cluster import PERSISTENT, TIMEOUT, Cluster, eventually, in_sync

STREAM = {"x-queue-type": "stream"}
CHUNK = 500


class Reader(threading.Thread):
    """Reads from a place on, acknowledging all, until it has the last message."""

    def __init__(self, node, name, start, last, prefetch=200):
        super().__init__(daemon=True)
        self.node = node
        self.name_ = name
        self.start_at = start
        self.last = last
        self.prefetch = prefetch
        self.offsets = []
        self.bodies = []
        self.failure = None

    def run(self):
        try:
            connection = self.node.connect()
            channel = connection.channel()
            channel.basic_qos(prefetch_count=self.prefetch)
            arguments = {"x-stream-offset": self.start_at}
            for method, properties, body in channel.consume(self.name_, arguments=arguments, inactivity_timeout=TIMEOUT):
                if method is None:
                    raise TimeoutError(f"nothing for {TIMEOUT} s after {len(self.offsets)} messages")
                self.offsets.append(properties.headers["x-stream-offset"])
                self.bodies.append(body)
                channel.basic_ack(method.delivery_tag)
                if body == self.last:
                    break
            connection.close()
        except Exception as failure:  # Reported by check().
            self.failure = failure

    def check(self, first, published):
        """Everything from the message `first` on, once, in order."""
        self.join(120)
        assert self.failure is None, f"{self.start_at}: {self.failure!r} after {len(self.offsets)} messages"
        assert not self.is_alive(), f"{self.start_at}: still waiting after {len(self.offsets)} messages"
        numbers = [int(body.split()[0]) for body in self.bodies]
        assert numbers == list(range(first, published)), f"{self.start_at}: gaps or repetitions in {len(numbers)}"
        assert all(a < b for a, b in zip(self.offsets, self.offsets[1:])), f"{self.start_at}: offsets go back"
        assert self.offsets[0] == first, f"{self.start_at}: {self.offsets[0]} is not the offset of message {first}"


def text(number):
    return b"%d of a stream" % number


def publish(node, name, numbers, on_progress=None):
    """Publishes in order with confirms; each chunk is confirmed before the next."""
    connection = node.connect()
    channel = connection.channel()
    confirmed = [0]

    def on_ack(frame):
        confirmed[0] = max(confirmed[0], frame.method.delivery_tag)
        assert frame.method.NAME == "Basic.Ack", "a message was refused"

    channel._impl.confirm_delivery(on_ack)  # Without waiting for each.
    sent = 0
    for number in numbers:
        channel._impl.basic_publish("", name, text(number), PERSISTENT)
        sent += 1
        if sent % CHUNK == 0:
            while confirmed[0] < sent:
                connection.process_data_events(0.05)
            if on_progress:
                on_progress(number)
    while confirmed[0] < sent:
        connection.process_data_events(0.05)
    connection.close()


def main():
    arguments = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    arguments.add_argument("--messages", type=int, default=50_000)
    arguments.add_argument("--data", type=pathlib.Path)
    options = arguments.parse_args()
    count = options.messages
    half = count // 2
    name = f"stream-{time.time_ns()}"
    last = text(count - 1)
    with Cluster(data=options.data) as cluster:
        cluster.nodes[0].declare(name, STREAM)
        eventually("all replicas in sync", in_sync(cluster.nodes[0], name, len(cluster.nodes)))
        publish(cluster.nodes[0], name, range(half // 2))
        time.sleep(2.5)
        moment = datetime.datetime.now(datetime.UTC) - datetime.timedelta(seconds=1)
        leader = cluster.named(cluster.nodes[0].queue(name)["leader"])
        others = cluster.others(leader)
        readers = [
            (0, Reader(others[0], name, "first", last)),
            (half // 4, Reader(others[1], name, half // 4, last)),
            (half // 2, Reader(others[0], name, moment, last)),
        ]
        for _, reader in readers:
            reader.start()
        killed = []

        def on_progress(number):
            if number >= half and not killed:
                killed.append(number)
                leader.kill()

        publish(others[1], name, range(half // 2, count), on_progress)
        for first, reader in readers:
            reader.check(first, count)
        again = Reader(others[1], name, "first", last)
        again.start()
        again.check(0, count)
        print(f"{count} messages read from the first, message {half // 4} and a time across the death of "
              f"{leader.name}, and again from the first: none lost, doubled or out of order")


if __name__ == "__main__":
    main()
