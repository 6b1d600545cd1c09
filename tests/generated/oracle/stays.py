"""A message's stay in one queue, and its ways out."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from tests.generated.ledger import NEVER, Message


@dataclass
class Exit:
    """A way in which a message may have left a queue."""

    reason: str
    # The queues that must then have received it.
    targets: Sequence[str] = ()
    way: str = "dead-letter"
    repeats: bool = False
    # The targets get a copy, and the message needs another exit.
    is_copy: bool = False


@dataclass
class Stay:
    """A message's possible stay in one queue."""

    message: Message
    # Any of publish, delay, dead-letter, move and shovel. A consumer that forwards messages counts as a shovel.
    ways: set[str]
    # The manual permits several copies.
    repeats: bool = False
    # An upper bound of the copies that all its ways can bring. It applies only if the message repeats.
    offered: int = 0
    exits: list[Exit] = field(default_factory=list)

    @property
    def max_copies(self) -> int:
        return self.offered if self.repeats else 1

    @property
    def is_direct(self) -> bool:
        return self.ways == {"publish"}

    @property
    def arrived_by(self) -> float:
        is_known = self.is_direct and self.message.outcome == "confirmed"
        return self.message.answered if is_known else NEVER
