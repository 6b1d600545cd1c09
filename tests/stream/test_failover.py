"""Publishers and consumers on three nodes while a stream's leader is killed."""

import asyncio
import unittest

import rstream
from rstream.recovery import BackOffRecoveryStrategy
from tests.stream.harness import StreamCluster
from tests.stream.wire import OK, Client, data, entry, offset, u8, u64

LOGIN = {"username": "guest", "password": "guest"}
BATCHES = 40
BATCH = 25
TIMEOUT = 120


async def publish(port, start, confirmed):
    """Publishes the batches from `start` as a named producer, one at a time. Returns early if the connection breaks."""
    producer = rstream.Producer("127.0.0.1", port, **LOGIN, recovery_strategy=BackOffRecoveryStrategy(False))
    answers = asyncio.Queue()
    try:
        for batch in range(start, BATCHES):
            numbers = range(batch * BATCH, (batch + 1) * BATCH)
            messages = [rstream.RawMessage(data(b"%d" % number), number + 1) for number in numbers]
            await producer.send_batch("rstream", messages, publisher_name="p", on_publish_confirm=answers.put_nowait)
            if not all([(await answers.get()).is_confirmed for _ in messages]):
                return
            confirmed.append(batch)
    except (OSError, rstream.exceptions.ClientError, rstream.exceptions.ServerError):
        return
    finally:
        await producer.close()


async def until(condition):
    async with asyncio.timeout(TIMEOUT):
        while not condition():
            await asyncio.sleep(0.005)


async def with_rstream(port, kill):
    """Returns the offsets and bodies that one consumer has received."""
    received = []
    confirmed = []
    consumer = rstream.Consumer("127.0.0.1", port, **LOGIN)
    await consumer.start()
    await consumer.subscribe("rstream", lambda message, context: received.append((context.offset, int(message.body))),
                             decoder=rstream.amqp_decoder)
    first = asyncio.create_task(publish(port, 0, confirmed))
    await until(lambda: len(confirmed) >= BATCHES // 4 or first.done())
    assert not first.done(), first.result()
    kill()
    first.cancel()
    async with asyncio.timeout(TIMEOUT):
        while BATCHES - 1 not in confirmed:
            # Some confirmed batches are sent again, and must be deduplicated.
            await publish(port, confirmed[-1] - 2, confirmed)
            await asyncio.sleep(0.1)
    await until(lambda: len(received) >= BATCHES * BATCH)
    await consumer.close()
    return received


class Failover(unittest.TestCase):
    def test_clients_continue_when_the_leader_is_killed(self):
        cluster = self.enterContext(StreamCluster())

        def connect(node):
            client = Client(node.listener("stream"))
            self.addCleanup(client.close)
            return client

        leader, *survivors = cluster.nodes
        for stream in ("rstream", "plain"):
            self.assertEqual(connect(leader).code("create", stream, {"queue-leader-locator": "client-local"}), OK)
            self.assertIs(cluster.leader_of(stream), leader)
        publisher = connect(survivors[0])
        publisher.code("declare_publisher", u8(0), "", "plain")
        publisher.publish(0, [(number, entry(data(b"%d" % number))) for number in range(3)])
        # The active member of the group `dies` is on the leader's node, and that of `stays` is not.
        groups = {"dies": [leader, *survivors], "stays": [*survivors, leader]}
        members = {name: [connect(node) for node in nodes] for name, nodes in groups.items()}
        for name, clients in members.items():
            for client in clients:
                client.subscribe(0, "plain", single_active_consumer="true", name=name)
            self.assertEqual(clients[0].consumer_update(offset(0)), [0, True])
            clients[0].read_until(2)
        members["dies"][0].send("store_offset", "dies", "plain", u64(1))
        self.assertEqual(members["dies"][0].number("query_offset", "dies", "plain"), [OK, 1])

        def kill():
            leader.kill()
            publisher.send("publish", u8(0), [u64(3) + entry(data(b"3"))])

        received = asyncio.run(with_rstream(survivors[0].listener("stream"), kill))
        self.assertEqual(received, [(number, number) for number in range(BATCHES * BATCH)])

        self.assertEqual(publisher.receive("confirm").unpack("BIQ"), (0, 1, 3))
        self.assertEqual(members["stays"][0].chunk(), [(3, None, data(b"3"))])
        successor = members["dies"][1]
        self.assertEqual(successor.consumer_update(answer=False), [0, True])
        self.assertEqual(successor.number("query_offset", "dies", "plain"), [OK, 1])
        successor.answer_update(offset(2))
        self.assertEqual(successor.read_until(3)[-1], (3, None, data(b"3")))
        for client in (members["dies"][2], *members["stays"][:2]):
            self.assertEqual([client.has(frame) for frame in ("consumer_update", "deliver", "metadata_update")], [False] * 3)
