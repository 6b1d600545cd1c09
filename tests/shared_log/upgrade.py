"""Streams that release 0.3.0 has written must match the model after a rolling upgrade. BEFORE is its binary."""

import os

from tests.shared_log.clients import Kafka, Stream
from tests.shared_log.harness import COMPACTED, KINDS, SEEDS, Log, LogTest
from tests.shared_log.model import Read, Record
from tests.support.cluster import WARREN


class Upgrade(LogTest):
    PROGRAM = os.environ["BEFORE"]

    def test_streams_of_the_earlier_release_match_the_model(self):
        # The earlier release must not remove tombstones, because it would revive their keys.
        kinds = [it | {"x-delete-retention-ms": 3_600_000} if it is COMPACTED else it for it in KINDS]
        logs = [Log(self.cluster, seed, kinds[seed % len(kinds)]) for seed in SEEDS]

        def fill(log: Log) -> None:
            for _ in range(12):
                log.random.choice([log.write, log.write, log.write, log.transact])()
            log.delete_records()
            log.transact()
            log.producer = None

        self.on_each(logs, fill)
        large = Log(self.cluster, -1, {})
        large.write(Stream, [Record(f"k{nth}", b"%05d" % nth * 50_000) for nth in range(300)], form="gzip")
        large.write(Kafka)
        for node in self.cluster.nodes:
            node.program = WARREN
            self.restart([*logs, large], [node])
        large.check([Read("first")])
        self.on_each(logs, Log.check)
        self.on_each(logs, Log.act)
        self.on_each(logs, Log.settle)
        self.assertEqual(self.cluster.nodes[0].get("/api/incidents")["incidents"], [])
