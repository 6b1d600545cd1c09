"""Every number in a shovel or an upstream is refused at an edge, or its link forwards messages and reconnects with pauses."""

import json
import re
import subprocess
import tempfile
import unittest

from tests.edges.support import IDLE_CORES, INTEGERS, LINK_CORES, U64_MAX, ClosingServer, check_idle, edges, may_discard
from tests.support.cluster import LONG_LEASE, WARREN, Cluster, eventually, response_to

# JSON also has fractions, and numbers beyond all integer types.
NUMBERS = (-(2**63) - 1, *INTEGERS, U64_MAX, U64_MAX + 1, 1e-9, 1.8e19, 1e300)
UPSTREAM = "federation-upstream"


class Links(unittest.TestCase):
    def setUp(self) -> None:
        self.cluster = self.enterContext(Cluster(LONG_LEASE, nodes=1))
        self.node = self.cluster.nodes[0]
        self.down = self.enterContext(ClosingServer())

    def put(self, component: str, name: str, value: dict | list) -> str | None:
        """Sets a parameter, and returns the reason if that is refused."""
        status, body = response_to(f"{self.node.http}/api/parameters/{component}/%2F/{name}", "PUT", {"value": value})
        self.assertIn(status, (201, 204, 400), body)
        return json.loads(body)["reason"] if status == 400 else None

    def accepted_edges(self, component: str, base: dict) -> list[tuple[str, float]]:
        """Checks the refusals of all keys that take a number. The refusal of an unknown key lists the known ones."""
        keys = re.findall(r"`([a-z-]+)`", self.put(component, "probe", base | {"?": 1}))
        found = []
        for key in (key for key in keys if not self.put(component, "probe", base | {key: 1})):
            reasons = {number: self.put(component, "probe", base | {key: number}) for number in NUMBERS}
            for reason in filter(None, reasons.values()):
                self.assertRegex(reason, rf"{key}: .*expected .*\b\d")
            accepted = [number for number, reason in reasons.items() if not reason]
            found += [(key, number) for number in {*edges(accepted), min(it for it in accepted if it > 0)}]
        self.node.put(f"/api/parameters/{component}/%2F/probe", None, "DELETE")
        self.assertIn(("reconnect-delay", 0), found)
        return found

    def await_message(self, queue: str) -> None:
        with self.node.channel() as channel:
            eventually(f"forwarded to {queue}", lambda: channel.basic_get(queue, auto_ack=True)[0])

    def check_idle_with(self, links_path: str) -> None:
        check_idle(self.cluster, IDLE_CORES + LINK_CORES * len(self.node.get(links_path)))

    def test_shovels(self) -> None:
        def shovel(name: str, uri: str) -> dict:
            return {"src-uri": uri, "src-queue": f"{name}.in", "dest-uri": "amqp://", "dest-queue": name}

        tried = self.accepted_edges("shovel", shovel("probe", "amqp://"))
        for key, number in tried:
            name = f"{key}_{number}"
            self.node.declare(name)
            self.node.declare(f"{name}.in")
            self.node.publish("", f"{name}.in", [b"m"], confirm=True)
            self.assertIsNone(self.put("shovel", name, shovel(name, "amqp://") | {key: number}))
            self.assertIsNone(self.put("shovel", f"{name}.down", shovel(name, self.down.uri) | {key: number}))
            if not may_discard(key, number):
                self.await_message(name)
        self.check_idle_with("/api/shovels")
        self.down.check_paced(links=len(tried))

    def test_upstreams(self) -> None:
        self.node.put("/api/vhosts/up", {})
        self.node.put("/api/permissions/up/guest", {"configure": ".*", "write": ".*", "read": ".*"})
        tried = self.accepted_edges(UPSTREAM, {"uri": "amqp:///up"})
        for key, number in tried:
            name = f"{key}_{number}".replace("+", "")
            self.assertIsNone(self.put(UPSTREAM, name, {"uri": "amqp:///up", key: number}))
            self.assertIsNone(self.put(UPSTREAM, f"{name}.down", {"uri": self.down.uri, key: number}))
            self.assertIsNone(self.put(f"{UPSTREAM}-set", name, [{"upstream": name}, {"upstream": f"{name}.down"}]))
            self.node.put(f"/api/policies/%2F/{name}", {"pattern": f"^{name}$", "apply-to": "exchanges", "definition": {f"{UPSTREAM}-set": name}})
            with self.node.channel() as channel:
                channel.exchange_declare(name, "fanout", durable=True)
                channel.queue_declare(name, durable=True)
                channel.queue_bind(name, name)
        with self.node.channel(virtual_host="up") as upstream, self.node.channel() as downstream:
            for name in (f"{key}_{number}".replace("+", "") for key, number in tried if not may_discard(key, number)):
                upstream.exchange_declare(name, "fanout", durable=True)

                def is_forwarded() -> bool:
                    upstream.basic_publish(name, "", b"m")
                    return downstream.basic_get(name, auto_ack=True)[0] is not None

                eventually(f"forwarded to {name}", is_forwarded)
        self.check_idle_with("/api/federation-links")
        self.down.check_paced(links=len(tried))

    def test_numbers_in_sets_and_policies_are_checked_too(self) -> None:
        for key, number in ("max-hops", 0), ("prefetch-count", -1), ("reconnect-delay", -1):
            self.assertIn(key, self.put(f"{UPSTREAM}-set", "set", [{"upstream": "a", key: number}]) or "accepted")
        with tempfile.NamedTemporaryFile("w", suffix=".toml") as file:
            print('[[policy]]\nname = "a"\npattern = "a"\nmode = "remote"', file=file)
            print('remote.shovel = { dest-uri = "amqp:///other", reconnect-delay = -1 }', file=file, flush=True)
            ended = subprocess.run([WARREN, "policy", "check", file.name], check=False, capture_output=True, text=True)
        self.assertIn("`shovel.reconnect-delay` is -1, expected at least 0", ended.stderr)
