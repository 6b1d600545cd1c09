"""A vhost that exists for one cell of the matrix: its objects, the user's permissions, and its state."""

import contextlib
import itertools
import re

from tests.authorization.api import Endpoint, Request
from tests.authorization.protocols.row import ACCESS, Need

USER = "app"
PASSWORD = "secret"
VERBS = ("configure", "write", "read")
EVERYTHING = dict.fromkeys(VERBS, ".*")
TOPIC_EXCHANGES = ("amq.topic", "x")
PAYLOAD = b"payload"
# The streams and the exchanges in which a vhost's coordinator and its MQTT sessions keep their state.
INTERNAL = re.compile(r"amq\.(kafka\.coordinator|mqtt\.state)")
NUMBERS = itertools.count()


def binding(source: str, destination: str, key: str, kind: str = "queue", arguments: dict | None = None) -> dict:
    return {"source": source, "destination": destination, "destination_type": kind, "routing_key": key,
            "arguments": arguments or {}}


# The queue `q`, the stream `s`, the super stream `ss`, the topic exchange `x` and the fanout exchange `y`.
OBJECTS = {
    "queues": [{"name": name, "durable": True, "arguments": {} if name == "q" else {"x-queue-type": "stream"}}
               for name in ("q", "s", "ss-0", "ss-1")],
    "exchanges": [{"name": name, "type": kind, "durable": True}
                  for name, kind in {"x": "topic", "y": "fanout", "ss": "direct"}.items()],
    "bindings": [binding("amq.topic", "q", "k"), binding("x", "q", "k"), binding("y", "q", ""),
                 binding("x", "y", "onward", "exchange"),
                 *(binding("ss", f"ss-{n}", str(n), arguments={"x-stream-partition-order": n}) for n in (0, 1))],
}


def pattern(names: list[str], is_excluded: bool) -> str:
    alternatives = "|".join(re.escape(name).replace(r"\*", ".*") for name in names)
    return f"^(?!({alternatives})$)" if is_excluded else f"^({alternatives})$"


class Tenant(contextlib.ExitStack):
    """The user starts with all permissions. `notes` holds identifiers that the broker has assigned."""

    def __init__(self, api: Endpoint, ports: dict[str, int]):
        super().__init__()
        self.api = api
        self.ports = ports
        self.vhost = f"tenant-{next(NUMBERS)}"
        self.results = {}
        self.notes = {}
        self.http("PUT", "vhosts/$", {})
        self.callback(self.http, "DELETE", "vhosts/$")
        for user in ("guest", USER):
            self.http("PUT", f"permissions/$/{user}", EVERYTHING)

    def http(self, method: str, path: str, body=None):
        """Sends a request as guest. `$` stands for the vhost."""
        return self.api.administer(Request(method, path.replace("$", self.vhost), body))

    def keep(self, connection):
        return self.enter_context(contextlib.closing(connection))

    def populate(self) -> None:
        """Creates `OBJECTS`, with one message each in `q` and `s`."""
        self.http("POST", "definitions/$", OBJECTS)
        self.publish("q")
        self.publish("s")

    def publish(self, key: str, exchange: str = "amq.default") -> bool:
        """Publishes as guest, and returns whether the message was routed."""
        message = {"properties": {}, "routing_key": key, "payload": PAYLOAD.decode(), "payload_encoding": "string"}
        return self.http("POST", f"exchanges/$/{exchange}/publish", message)["routed"]

    def permit(self, needs: list[Need], is_excluded: bool = False) -> None:
        """Grants only these permissions, or all others."""
        if is_excluded and needs == ACCESS:
            self.http("DELETE", f"permissions/$/{USER}")
            return
        names = {verb: [it.name for it in needs if verb in it.verbs and not it.key] for verb in VERBS}
        self.http("PUT", f"permissions/$/{USER}", {verb: pattern(names[verb], is_excluded) for verb in VERBS})
        for exchange in TOPIC_EXCHANGES:
            keys = {verb: pattern([it.key for it in needs if verb in it.verbs and it.key and it.name == exchange],
                                  is_excluded) for verb in ("write", "read")}
            self.http("PUT", f"topic-permissions/$/{USER}", {"exchange": exchange} | keys)

    def listed(self, path: str, *fields: str) -> set[str]:
        """These fields of each item, unless the last one is empty or zero."""
        items = (" ".join(str(it[field]) for field in fields) for it in self.http("GET", f"{path}/$") if it.get(fields[-1]))
        return {item for item in items if not INTERNAL.search(item)}

    def state(self) -> dict[str, set[str]]:
        """Everything that a request could leave behind, as the HTTP API reports it."""
        return {
            "queues": self.listed("queues", "arguments", "name"),
            "messages": self.listed("queues", "name", "messages"),
            "consumers": self.listed("queues", "name", "consumers"),
            "exchanges": self.listed("exchanges", "name"),
            "bindings": self.listed("bindings", "destination", "routing_key", "source"),
            "offsets": {str(self.http("GET", "stream/$/s/tracking"))} if "s" in self.listed("queues", "name") else set(),
            "sessions": self.listed("mqtt/sessions", "user", "name"),
            "subscriptions": self.listed("mqtt/subscriptions", "client_id", "name"),
            "retained": self.listed("mqtt/retained", "name"),
        }
