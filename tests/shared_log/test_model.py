"""Random writes and administration through every protocol, and reads through all of them, compared with one model.

Each seed has its own stream, and all streams share a cluster. SEEDS is a range such as `100-140`. With ROUNDS above 1, the
test also restarts the whole cluster, and waits until tombstones are removed.
"""

import os

from tests.shared_log.clients import Stream
from tests.shared_log.harness import KINDS, SEEDS, Log, LogTest
from tests.shared_log.model import Read, Record
from tests.stream import wire

ROUNDS = int(os.environ.get("ROUNDS", "1"))


class OneLog(LogTest):
    def test_every_protocol_reads_what_the_model_has(self):
        logs = [Log(self.cluster, seed, KINDS[seed % len(KINDS)]) for seed in SEEDS]
        for number in range(ROUNDS):
            self.on_each(logs, Log.act)
            self.restart(logs, self.cluster.nodes if number % 2 else [self.cluster.leader_of(logs[number % len(logs)].name)])
            self.on_each(logs, Log.act)
            self.on_each(logs, lambda log: log.settle(with_tombstones=ROUNDS > 1))
        self.assertEqual(self.cluster.nodes[0].get("/api/incidents")["incidents"], [])

    def test_a_large_sub_batch_is_read_in_parts_or_refused(self):
        log = Log(self.cluster, -1, {})
        log.write(Stream, [Record(f"k{nth}", b"%05d" % nth * 50_000) for nth in range(140)], form="gzip")
        log.check([Read("offset", 70)])
        with log.client(Stream) as client:
            connection = client.connect()
            connection.code("declare_publisher", wire.u8(0), "", log.name)
            too_large = wire.u8(0x90) + wire.u16(1) + wire.u32(65 << 20) + wire.entry(b"x")
            connection.send("publish", wire.u8(0), [wire.u64(7) + too_large])
            self.assertEqual(connection.receive("publish_error").unpack("BIQH"), (0, 1, 7, 17))
