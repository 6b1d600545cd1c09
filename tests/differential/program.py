"""Programs of the differential test, and their JSON files."""

import dataclasses
import json
from typing import Any, NamedTuple

# Stands for a TTL of a few seconds. A run chooses the number, and repeats with a higher one if the machine was too slow.
SHORT_TTL = "short"
LONG_TTL = 3_600_000
# The size of a body in bytes, unless a publish specifies another.
BODY_SIZE = 10
# The clients of the other protocols, and the AMQP 0-9-1 connection whose node they use.
OTHER_PROTOCOLS = {"amqp10": "a", "stomp": "b", "mqtt": "b"}

Table = dict[str, Any]


class Step(NamedTuple):
    """One action of one client. Every step is valid in every state, so that shrinking can remove any of them."""

    # An AMQP 0-9-1 method such as `queue.declare`, or one of `publish`, `consume`, `cancel`, `get`, `settle`, `close`, `policy`,
    # `expire` (wait for the short TTLs) and `fault`.
    operation: str
    # A channel such as `a1`, which is channel 1 of the connection `a`; a whole connection; or one of `OTHER_PROTOCOLS`.
    client: str
    arguments: Table

    def changed(self, **arguments: Any) -> "Step":
        """A copy with other arguments."""
        return self._replace(arguments=self.arguments | arguments)


def connection_of(client: str) -> str:
    """The connection that a client uses."""
    return client if client in OTHER_PROTOCOLS else client[0]


@dataclasses.dataclass(frozen=True)
class Program:
    """Steps that must have the same outcome on both brokers."""

    name: str
    steps: list[Step]
    # The index of the node of the connection `a`. The connection `b` uses the next node.
    first_node: int = 0

    def has(self, operation: str) -> bool:
        return any(step.operation == operation for step in self.steps)

    def with_steps(self, steps: list[Step]) -> "Program":
        return dataclasses.replace(self, steps=steps)

    def to_json(self) -> str:
        """The text of a replay file, with one step per line."""
        steps = ",\n".join(json.dumps(step) for step in self.steps)
        return f'{{"name": {json.dumps(self.name)}, "first_node": {self.first_node}, "steps": [\n{steps}\n]}}\n'

    @staticmethod
    def from_json(text: str) -> "Program":
        fields = json.loads(text)
        return Program(fields["name"], [Step(*step) for step in fields["steps"]], fields["first_node"])


def with_ttl(value: Any, milliseconds: int) -> Any:
    """Replaces `SHORT_TTL` in a step's arguments."""
    if isinstance(value, dict):
        return {key: with_ttl(inner, milliseconds) for key, inner in value.items()}
    return milliseconds if value == SHORT_TTL else value
