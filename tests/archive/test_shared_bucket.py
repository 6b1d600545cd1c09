"""A node whose bucket is not that of the others."""

import pathlib
import shutil
import tempfile
import unittest

from tests.archive import backlogs
from tests.support.cluster import LONG_LEASE, Cluster, eventually

POLICY = """[[policy]]
name = "orders"
pattern = "^orders"
archive = true
local-bytes = "64KiB"
mode = "mirror"
mirror = { replicas = ["node-2", "node-1"], leaders = "first" }
"""


class SharedBucket(unittest.TestCase):
    def test_nothing_is_uploaded_until_all_nodes_have_moved_to_a_copy(self):
        directory = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        old = directory / "old"
        new = directory / "new"
        old.mkdir()
        settings = (f"archive.url={old.as_uri()}", "archive.interval=1s", f"archive.object-size={backlogs.OBJECT_SIZE}")
        cluster = self.enterContext(Cluster(LONG_LEASE, *settings, nodes=2))
        first, second = cluster.nodes

        def move(node) -> None:
            node.stop()
            config = node.directory / "config.toml"
            config.write_text(config.read_text().replace(old.as_uri(), new.as_uri()))
            cluster.up()

        first.apply(POLICY)
        first.declare("orders.earlier")
        backlogs.await_restorable(first)
        shutil.copytree(old, new, ignore=shutil.ignore_patterns("markers", "*#*"))
        move(second)
        second.declare("orders")
        backlogs.publish(second, "orders", backlogs.ALL)
        eventually("reported by both", lambda: sum("use the same bucket" in it for it in backlogs.errors(first)) == 2)
        self.assertEqual(list(directory.glob(f"*/*{backlogs.directory_of(second, 'orders')}*")), [])

        move(first)
        backlogs.await_offloaded(first, "orders")
        eventually("cleared", lambda: not backlogs.errors(first))
