"""The conformance cases. Each names the normative statements of MQTT 3.1.1 and 5.0 that it checks, without the prefix `MQTT-`."""

import contextlib
import dataclasses
from collections.abc import Callable

from tests.mqtt.packets import V3, V5, Kind
from tests.support import cases


@dataclasses.dataclass(frozen=True)
class Case(cases.Case):
    version: int
    statements: list[str]

    @classmethod
    def of(cls, function: Callable, v3: str | None = None, v5: str | None = None):
        """One case for each version with statements. An empty text stands for a rule that has no number."""
        for version, label, statements in ((V3, "v3", v3), (V5, "v5", v5)):
            if statements is not None:
                yield cls(f"{function.__name__}.{label}", function, version, statements.split())


CASES = cases.Cases(Case)
case = CASES.register


def assert_closes(client, data, *reasons):
    """Sends invalid data. The server must close the connection. Only MQTT 5 may send an error first, with one of these
    reasons or else Malformed Packet or Protocol Error."""
    with contextlib.suppress(ConnectionError):
        client.write(data)
    for packet in client.until_closed():
        is_error = packet.kind in (Kind.CONNACK, Kind.DISCONNECT) and packet.reason in (reasons or (0x81, 0x82))
        assert client.version == V5 and is_error, f"{data[:60]} was answered with {packet}"
