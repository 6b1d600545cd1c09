"""The times in the ledger bound what the broker may do."""

import time
import unittest
from unittest import mock

from tests.generated.clients import stomp
from tests.generated.ledger import Ledger
from tests.generated.plan import Consumer, Plan, Queue
from tests.generated.workers import ConsumingWorker


class Sessions(unittest.TestCase):
    def test_a_stomp_consumer_has_ended_before_it_unsubscribes(self) -> None:
        for style in ("consume", "no-ack"):
            consumer = Consumer("c", "stomp", "q", style=style)
            ledger = Ledger()
            worker = ConsumingWorker(Plan(0, queues=[Queue("q")], consumers=[consumer]), ledger, {"node-1": {"stomp": 0}}, consumer)
            worker.stopping.set()
            times = []
            with mock.patch.object(stomp, "Connection") as connection:
                connection().stomp.unsubscribe.side_effect = lambda *_, times=times, **__: times.append(time.monotonic())
                worker.connect("node-1")
            [unsubscribed] = times
            self.assertLessEqual(ledger.sessions[0].ended, unsubscribed, style)
