"""A simulation fails if it misses a rare branch, or if the cluster does not serve during a fault."""

import collections
import time
import unittest
from unittest import mock

from tests.generated import branches, impairments
from tests.generated.inspector import Failed


class RareBranches(unittest.TestCase):
    def test_only_a_long_simulation_must_reach_all(self):
        missed, *reached = sorted(branches.declared())
        counts = collections.Counter(reached)
        self.assertEqual(branches.overdue(counts, branches.SEEDS_FOR_ALL), {missed})
        self.assertEqual(branches.overdue(counts, branches.SEEDS_FOR_ALL - 1), set())
        self.assertEqual(branches.overdue(counts + collections.Counter([missed]), branches.SEEDS_FOR_ALL), set())


class Service(unittest.TestCase):
    def probe(self, outcome, seconds):
        def send(batch, commits):
            batch[0].outcome = outcome
            batch[0].answered = time.monotonic() + seconds

        with mock.patch.object(impairments.amqp091, "Sender") as sender:
            sender.return_value.send = send
            impairments.await_service(mock.Mock(), "during a cut")

    def test_a_probe_needs_a_confirm_in_time(self):
        self.probe("confirmed", 1)
        self.assertRaisesRegex(Failed, "was refused", self.probe, "refused", 1)
        self.assertRaisesRegex(Failed, "was confirmed after", self.probe, "confirmed", impairments.SERVICE_SECONDS + 1)
