"""Compares Warren with the recorded responses of Kafka 4.1 to random programs. See differential/run.py."""

import unittest

from tests.kafka.differential import differences, run
from tests.kafka.differential.codec import APIS
from tests.kafka.differential.program import DEFECTS, MALFORMED
from tests.kafka.differential.side import Outdated, Recorded

# Other tests have real clients log in and take part in groups. Only Warren has ImportRecords.
NOT_GENERATED = {"SaslHandshake", "SaslAuthenticate", "JoinGroup", "SyncGroup", "Heartbeat", "LeaveGroup",
                 "ConsumerGroupHeartbeat", "ConsumerGroupDescribe", "ImportRecords"}


class Differential(unittest.TestCase):
    maxDiff = None

    def test_warren_differs_from_kafka_exactly_as_listed(self):
        recording = run.load()
        self.assertEqual(list(recording), list(run.RECORDED_SEEDS))
        outcomes = run.check_all(recording)
        self.assertEqual([line for outcome in outcomes for line in outcome.unlisted], [])
        matched = {pattern for outcome in outcomes for pattern in outcome.matched}
        self.assertEqual([pattern for pattern in differences.PATTERNS if pattern not in matched], [], "no longer different")
        steps = [step for outcome in outcomes for step in outcome.compared]
        self.assertEqual(set(APIS) - {step.api for step in steps}, NOT_GENERATED)
        self.assertEqual({*DEFECTS, *MALFORMED} - {step.case for step in steps}, set())

    def test_the_recording_of_another_program_is_refused(self):
        self.assertRaises(Outdated, run.play, 2, Recorded(**run.load()[1]))

    def test_the_manual_shows_the_list(self):
        self.assertEqual(differences.PAGE.read_text(), differences.documented())
