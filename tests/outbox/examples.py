"""The examples of client/relay/examples, on PostgreSQL tables that the relay has upgraded from release 0.4.0."""

import contextlib
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import unittest

import pika
from tests.outbox.databases import Postgres
from tests.outbox.relay import Relay
from tests.support.cluster import Cluster, eventually

CLIENT = pathlib.Path(__file__).parents[2] / "client"
# How each example is built and run in its directory.
EXAMPLES = {
    "python": (f"{sys.executable} -m venv venv && venv/bin/pip install --quiet -r requirements.txt", ["venv/bin/python", "shop.py"]),
    "go": ("go vet . && go build -o shop", ["./shop"]),
    "node": ("npm install --silent --no-audit --no-fund", ["node", "shop.js"]),
}


@contextlib.contextmanager
def running(command: list, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            yield
        finally:
            process.terminate()


class Examples(unittest.TestCase):
    def test_each_order_is_packed_once_and_in_order(self):
        node = self.enterContext(Cluster(nodes=1)).nodes[0]
        database = self.enterContext(Postgres())
        url = database.url()
        sql = database.sql
        sql((CLIENT / "tests/release-0.4.0/postgres.sql").read_text())
        sql("create table orders (id text primary key); create table packed (n serial, id text)")
        node.declare("orders", {"x-message-groups": True})
        relay = self.enterContext(Relay(url, node.uri))
        eventually("the relay", lambda: relay.health().get("code") == 200)
        for language, (build, command) in EXAMPLES.items():
            with self.subTest(language), tempfile.TemporaryDirectory() as directory:
                shutil.copytree(CLIENT / "relay/examples" / language, directory, dirs_exist_ok=True)
                subprocess.run(build, shell=True, cwd=directory, check=True)
                options = {"cwd": directory, "env": os.environ | {"DATABASE": url, "BROKER": node.uri}}
                ids = [f"{language}-{number}" for number in range(3)]
                placed = [subprocess.run([*command, "place", it, "ada"], check=False, capture_output=True, **options) for it in ids + ids[:1]]
                self.assertEqual([it.returncode == 0 for it in placed], [True, True, True, False], placed)
                eventually("three messages", lambda: node.queue("orders")["ready"] >= 3)
                # Outside the group, it could overtake the original in a consumer that handles deliveries concurrently.
                duplicate = pika.BasicProperties(message_id=ids[0], headers={"x-group-id": "ada"})
                node.publish("", "orders", [b'{"id": "a duplicate"}'], duplicate, confirm=True)
                with running([*command, "pack"], **options):
                    eventually("an empty queue", lambda: (queue := node.queue("orders"))["ready"] + queue["unacked"] == 0)
                self.assertEqual(sql("select id from packed order by n; truncate packed"), ids)
