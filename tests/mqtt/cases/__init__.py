"""The conformance cases. Each names the normative statements of MQTT 3.1.1 and 5.0 that it checks, without the prefix `MQTT-`."""

import contextlib
from collections.abc import Callable
from typing import NamedTuple

from tests.mqtt.packets import V3, V5, Kind


class Case(NamedTuple):
    name: str
    version: int
    statements: list[str]
    run: Callable


CASES: list[Case] = []


def case(v3=None, v5=None):
    """Registers a case for each version with statements. An empty text stands for a rule that has no number."""

    def register(function):
        for version, label, statements in ((V3, "v3", v3), (V5, "v5", v5)):
            if statements is not None:
                CASES.append(Case(f"{function.__name__}.{label}", version, statements.split(), function))
        return function

    return register


def assert_closes(client, data, *reasons):
    """Sends invalid data. The server must close the connection. Only MQTT 5 may send an error first, with one of these
    reasons or else Malformed Packet or Protocol Error."""
    with contextlib.suppress(ConnectionError):
        client.write(data)
    for packet in client.until_closed():
        is_error = packet.kind in (Kind.CONNACK, Kind.DISCONNECT) and packet.reason in (reasons or (0x81, 0x82))
        assert client.version == V5 and is_error, f"{data[:60]} was answered with {packet}"
