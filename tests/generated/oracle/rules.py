"""The settings that are in effect for a queue, by the precedence in docs/reference/policy-keys.md."""

import math
from dataclasses import dataclass
from typing import Any

from tests.generated import manual
from tests.generated.plan import Queue, Table

REJECTING = ("reject-publish", "reject-publish-dlx")
AGE_UNITS = {"s": 1, "m": 60, "h": 3600}


def combine(key: str, winner: str, first: Any, second: Any) -> Any:
    """The value that wins. Unless the values are compared, `first` does."""
    if first is None or second is None:
        return second if first is None else first
    if winner == "lower":
        # A negative delivery limit means no limit, and does not lift a limit from another source.
        is_unlimited = key == "delivery-limit" and min(first, second) < 0
        return max(first, second) if is_unlimited else min(first, second)
    return max(first, second) if winner == "higher" else first


def matches(queue: Queue, policy: Table) -> bool:
    """Under RabbitMQ's rule, a policy skips the queues whose type lacks one of its keys."""
    if policy.get("matching") != "rabbitmq":
        return True
    return not any(manual.keys()[key].by_type[queue.type].is_lacking for key in policy["definition"])


def effective_keys(queue: Queue, policy: Table) -> Table:
    """The keys that apply, without the prefix `x-`."""
    from_policy = policy | policy.get("limits", {}) | policy.get("definition", {})
    from_operator = queue.operator_policy.get("definition", {})
    keys = {name.removeprefix("x-"): value for name, value in queue.arguments.items()}
    for name, key in manual.keys().items():
        treatment = key.by_type[queue.type]
        argument = keys.pop(name, None)
        value = combine(name, key.operator_winner, from_operator.get(name), from_policy.get(name))
        keeps_rejecting = name == "overflow" and argument in REJECTING and policy.get("matching") != "rabbitmq"
        if treatment.winner == "argument" or keeps_rejecting:
            value = combine(name, "", argument, value)
        else:
            value = combine(name, treatment.winner, value, argument)
        if treatment.applies and value is not None:
            keys[name] = value
    return keys


@dataclass(frozen=True)
class Rules:
    """A queue's settings while one policy applies."""

    keys: Table
    # The table of the policy's mode.
    replication: Table
    # Whether a policy has a leader locator. Unlike the argument, it selects the mode `mirror`.
    has_locator: bool

    @classmethod
    def of(cls, queue: Queue, policy: Table) -> "Rules":
        if not matches(queue, policy):
            policy = {}
        keys = policy.get("definition", {}) | queue.operator_policy.get("definition", {})
        has_locator = "queue-leader-locator" in keys or "queue-master-locator" in keys
        return cls(effective_keys(queue, policy), policy.get(policy.get("mode"), {}), has_locator)

    def get(self, key: str) -> Any:
        return self.keys.get(key)

    @property
    def has_length_limit(self) -> bool:
        return "max-length" in self.keys or "max-length-bytes" in self.keys

    @property
    def rejects(self) -> bool:
        return self.has_length_limit and self.get("overflow") in REJECTING

    @property
    def drops_head(self) -> bool:
        return self.has_length_limit and not self.rejects

    @property
    def delivery_limit(self) -> int | None:
        limit = self.keys.get("delivery-limit", -1)
        return None if limit < 0 else limit

    @property
    def max_age(self) -> float | None:
        """The seconds after which a message may be removed."""
        if age := self.get("max-age"):
            return int(age[:-1]) * AGE_UNITS[age[-1]]
        return self.keys["message-ttl"] / 1000 if "message-ttl" in self.keys else None

    @property
    def consumer_timeout(self) -> float:
        """In seconds. The node's default is longer than any run."""
        return self.keys.get("consumer-timeout", math.inf) / 1000

    @property
    def is_partitioned(self) -> bool:
        return "partitions" in self.keys

    @property
    def has_groups(self) -> bool:
        return self.keys.get("message-groups", self.is_partitioned)

    @property
    def has_retry_delay(self) -> bool:
        return self.get("delayed-retry-type") != "disabled" and any(key.startswith("delayed-retry") for key in self.keys)

    @property
    def colour(self) -> str | None:
        """The only colour that the queue stores."""
        return self.keys["selector"].split("'")[1] if "selector" in self.keys else None

    @property
    def has_mode(self) -> bool:
        """Whether the policy or an argument decides about the replicas."""
        keys = ("ha-mode", "target-group-size", "initial-cluster-size", "quorum-initial-group-size")
        return bool(self.replication) or any(key in self.keys for key in keys)

    @property
    def replicates_transient_queues(self) -> bool:
        """Any key that selects a mode does so, even if it leaves the number of replicas at its default."""
        return self.has_mode or self.has_locator or self.synchronizes_manually

    @property
    def is_async(self) -> bool:
        return self.replication.get("replication") == "async"

    @property
    def synchronizes_manually(self) -> bool:
        return "manual" in (self.replication.get("synchronization"), self.get("ha-sync-mode"))

    @property
    def allows_unclean_takeover(self) -> bool:
        """See "Unclean takeovers" in docs/operations/policies.md."""
        promotions = (self.replication.get("promote-on-shutdown"), self.get("ha-promote-on-shutdown"), self.get("ha-promote-on-failure"))
        return self.is_async or self.replication.get("durability") == "memory" or self.replication.get("unclean") or "always" in promotions
