"""Requests to the routes of release 0.1.0, as a script with curl sends them, and what of their answers
such a script relies on. `released.py` records them and compares."""

import http.client
import json

from tests.support.cluster import TIMEOUT, Node, basic_login, eventually

ALL = {"configure": ".*", "write": ".*", "read": ".*"}
SHOVEL = {"value": {"src-uri": "amqp://", "src-queue": "from", "dest-uri": "amqp://", "dest-queue": "to"}}
MADE = [
    ("users/reader", {"password": "p", "tags": ["management"], "create": True}),
    ("users/nobody", {"password": "p", "tags": [], "create": True}),
    ("vhosts/v", None), ("permissions/v/nobody", ALL), ("permissions/none/nobody", ALL), ("permissions/v/none", ALL),
    ("topic-permissions/v/nobody", {"exchange": "amq.topic", "write": ".*", "read": ".*"}),
    ("vhost-limits/v", {"max-queues": 5}), ("vhost-limits/none", {"max-queues": 5}),
    ("user-limits/nobody", {"max-connections": 5}), ("parameters/shovel/%2F/s", SHOVEL), ("shovels/vhost/%2F/t", SHOVEL),
]
READ = """nodes nodes/node-1/drain nodes/none/drain queues?name=plain queues/rebalance policies policies/explain?vhost=/&queue=plain
parameters parameters/shovel parameters/shovel/%2F parameters/shovel/none parameters/shovel/%2F/s parameters/shovel/%2F/none
shovels federation-links sites users vhosts"""
POSTED = [
    ("queues/%2F/plain/actions", {"action": "sync"}), ("queues/%2F/none/actions", {"action": "sync"}),
    ("policies/diff", {"file": "f", "text": '[[policy]]\nname = "p"\npattern = ""\nmode = "mirror"'}),
]
DELETED = """shovels/vhost/%2F/t parameters/shovel/%2F/s vhost-limits/v user-limits/nobody topic-permissions/v/nobody
permissions/v/nobody vhosts/v users/nobody nodes/none"""


def ask(node: Node, method: str, path: str, body=None, login: str = "guest:guest") -> list[str]:
    """The status, and the word of an error or the fields of anything else."""
    connection = http.client.HTTPConnection(node.http.removeprefix("http://"), timeout=TIMEOUT)
    headers = {"Authorization": basic_login(*login.split(":")), "User-Agent": "curl/8"}
    connection.request(method, f"/api/{path}", body and json.dumps(body), headers)
    answer = connection.getresponse()
    value = json.loads(answer.read() or '"nothing"')
    connection.close()
    if isinstance(value, list):
        fields = ["[]", *(f"[].{name}" for name in (value[0] if value else ()))]
    elif isinstance(value, dict):
        fields = [value["error"]] if "error" in value else [f".{name}" for name in value]
    else:
        fields = [json.dumps(value)]
    return [str(answer.status), *sorted(fields)]


def answers(node: Node) -> dict[str, str]:
    """The response to each request, as words. A later release may add words."""
    seen = {}

    def note(method: str, path: str, body, logins: list[str]) -> None:
        for nth, login in enumerate(logins, 1):
            seen[f"{method} {path} #{nth} {login}"] = " ".join(ask(node, method, path, body, login))

    for path, body in MADE:
        note("PUT", path, body, ["guest:guest", "guest:guest", "reader:p"])
    # Release 0.1.0 also showed the reader virtual hosts in which it has no permissions.
    assert ask(node, "PUT", "permissions/%2F/reader", ALL)[0] == "200"
    # A shovel is listed once its node has started it.
    eventually("a shovel", lambda: node.get("/api/shovels"))
    note("GET", "queues", None, ["nobody:p", "nobody:wrong"])
    for path in READ.split():
        note("GET", path, None, ["guest:guest", "reader:p"])
    for path, body in POSTED:
        note("POST", path, body, ["guest:guest", "reader:p"])
    for path in DELETED.split():
        note("DELETE", path, None, ["reader:p", "guest:guest", "guest:guest"])
    return seen
