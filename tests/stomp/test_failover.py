"""stomp.py on three nodes while the queue's leader is killed under load."""

import contextlib
import itertools
import logging
import threading
import unittest

import stomp
from tests.stomp.harness import StompCluster
from tests.support.cluster import TIMEOUT, await_count, eventually, in_background

QUEUE = "/queue/orders"
# The number of messages without a receipt, and the number of receipts before and after the kill.
WINDOW = 50
PHASE = 300
# When a connection breaks, the receiver thread of stomp.py sets its socket to `None`, even while another thread is sending.
DISCONNECTED = (OSError, stomp.exception.StompException, AttributeError)


class Listener(stomp.ConnectionListener):
    def __init__(self, worker, connection):
        self.worker = worker
        self.connection = connection

    def on_receipt(self, frame):
        if (body := frame.headers["receipt-id"]) in self.worker.unconfirmed:
            self.worker.confirmed.add(body)
            self.worker.unconfirmed.discard(body)
            self.worker.changed.set()

    def on_message(self, frame):
        self.worker.received.add(frame.body)
        with contextlib.suppress(*DISCONNECTED):
            self.connection.ack(*[frame.headers["ack"]] if "ack" in frame.headers else [frame.headers["message-id"], "s"])

    def on_error(self, frame):
        self.worker.errors.append(frame.body)


class Worker:
    """Publishes numbered messages and consumes those of all workers. It reconnects to the next port, and resends the
    messages that have no receipt."""

    def __init__(self, name, ports, protocol):
        self.name = name
        self.ports = itertools.cycle(ports)
        self.protocol = protocol
        self.connection = None
        self.numbers = itertools.count()
        self.unconfirmed = set()
        self.confirmed = set()
        self.received = set()
        self.errors = []
        self.connects = 0
        self.is_publishing = True
        self.is_running = True
        self.changed = threading.Event()
        self.task = in_background(self.run)

    def connect(self):
        self.connection = self.protocol([("127.0.0.1", next(self.ports))], heartbeats=(60_000, 60_000), vhost="/")
        self.connection.set_listener("", Listener(self, self.connection))
        self.connection.connect("guest", "guest", wait=True)
        self.connects += 1
        self.connection.subscribe(QUEUE, "s", ack="client-individual", headers={"prefetch-count": WINDOW})

    def run(self):
        while self.is_running:
            with contextlib.suppress(*DISCONNECTED):
                bodies = []
                if not (self.connection and self.connection.is_connected()):
                    self.connect()
                    bodies = list(self.unconfirmed)
                while self.is_publishing and len(self.unconfirmed) < WINDOW:
                    bodies.append(f"{self.name}-{next(self.numbers)}")
                    self.unconfirmed.add(bodies[-1])
                for body in bodies:
                    self.connection.send(QUEUE, body, persistent="true", receipt=body)
            self.changed.wait(0.05)
            self.changed.clear()

    def count_confirmed(self):
        """Raises the error that has ended the worker, if any."""
        if self.task.done():
            self.task.result()
        return len(self.confirmed)

    def stop(self):
        self.is_running = False
        self.task.result(TIMEOUT)
        self.connection.disconnect()


class Failover(unittest.TestCase):
    def test_nothing_is_lost_when_the_leader_is_killed(self):
        logging.getLogger("stomp.py").disabled = True
        cluster = self.enterContext(StompCluster())
        leader, survivors = cluster.declare("orders")
        # One worker loses its own node with the leader, and the other must not notice anything.
        moving = Worker("moving", [node.listener("stomp") for node in (leader, survivors[0])], stomp.Connection12)
        staying = Worker("staying", [survivors[1].listener("stomp")], stomp.Connection11)
        workers = (moving, staying)

        def progress():
            goals = [len(worker.confirmed) + WINDOW + PHASE for worker in workers]
            for worker, goal in zip(workers, goals):
                try:
                    with cluster.described_on_failure():
                        await_count(f"confirmed to '{worker.name}'", worker.count_confirmed, goal)
                except TimeoutError as error:
                    error.add_note(f"{worker.connects} connections, {len(worker.unconfirmed)} unconfirmed, errors: {worker.errors}")
                    raise

        progress()
        leader.kill()
        progress()
        for worker in workers:
            worker.is_publishing = False
        eventually("answered", lambda: not moving.unconfirmed and not staying.unconfirmed)
        eventually("received", lambda: moving.confirmed | staying.confirmed <= moving.received | staying.received)
        eventually("acknowledged", lambda: survivors[0].queue("orders")["messages"] == 0)
        for worker in workers:
            worker.stop()
        self.assertEqual([(worker.connects > 1, worker.errors) for worker in workers], [(True, []), (False, [])])
