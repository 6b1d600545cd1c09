"""The management API's statuses, headers and values. The wording of reasons is not compared. For long rows, only the
types of the fields are compared, without RabbitMQ's fields about Erlang processes."""

from urllib.parse import quote

from tests.conformance.trial import Trial, case

ROOT = "%2F"


def allowed(answer) -> list:
    """The allowed methods in the response to an unsupported one."""
    return [answer.status, answer.headers.get("allow")]


def kind(value) -> str:
    """The type of a field. Strict clients distinguish integers from floats."""
    names = {dict: "object", list: "list", str: "text", bool: "bool", int: "whole", float: "number"}
    return names.get(type(value), "nothing")


def kinds(row: dict, fields: str) -> dict:
    """The types of a row's fields. A dot selects a nested field."""
    seen = {}
    for field in fields.split():
        value = row
        for part in field.split("."):
            value = value.get(part, "is missing") if isinstance(value, dict) else "is missing"
        seen[field] = value if value == "is missing" else kind(value)
    return seen


def vhost(t: Trial) -> str:
    """Creates a virtual host, which is deleted after the case."""
    name = t.name("v")
    t.ask("PUT", f"/api/vhosts/{name}")
    t.later.append(lambda: t.ask("DELETE", f"/api/vhosts/{name}"))
    return name


def user(t: Trial, base: str, tags: str, where: str | None = None, may: str = ".*") -> str:
    """Creates a user, and returns its login for the API."""
    name = t.name(base)
    t.ask("PUT", f"/api/users/{name}", {"password": "secret", "tags": tags})
    t.later.append(lambda: t.ask("DELETE", f"/api/users/{name}"))
    if where:
        t.ask("PUT", f"/api/permissions/{where}/{name}", {"configure": may, "write": may, "read": may})
    return f"{name}:secret"


@case
def who_asks(t: Trial):
    app = user(t, "app", "")
    yield "without a login", t.ask("GET", "/api/whoami", user=None).status
    yield "what it wants", t.ask("GET", "/api/whoami", user=None).headers.get("www-authenticate")
    yield "another password", t.ask("GET", "/api/whoami", user="guest:other")
    yield "no basic authentication", t.ask("GET", "/api/whoami", user=None, authorization="Basic !!!").status
    yield "without a tag", t.ask("GET", "/api/whoami", user=app)
    yield "the administrator", t.ask("GET", "/api/whoami").value["tags"]
    yield "methods", allowed(t.ask("OPTIONS", "/api/whoami", user=None))
    yield "another method", allowed(t.ask("POST", "/api/whoami", {}))
    yield "nothing there", t.ask("GET", "/api/nothing-there")


@case
def virtual_hosts(t: Trial):
    name = t.name("a/b c")
    path = f"/api/vhosts/{quote(name, safe='')}"
    yield "made", t.ask("PUT", path)
    yield "made again", t.ask("PUT", path, {})
    yield "with a slash behind", t.ask("PUT", path + "/", "")
    yield "described", t.ask("PUT", path, {"description": "d", "tags": "x,y", "tracing": "true", "unknown": 1})
    row = t.ask("GET", path).value
    yield "shown", {key: row[key] for key in ("name", "description", "tags", "tracing", "cluster_state")}
    yield "not said again", t.ask("PUT", path, {"tags": ["z"]})
    row = t.ask("GET", path).value
    yield "emptied", {key: row[key] for key in ("description", "tags", "tracing")}
    for wrong in ({"tracing": "yes"}, "{", "[]"):
        yield f"wrong: {wrong}", t.ask("PUT", path, wrong)
    yield "its maker", t.ask("GET", path + "/permissions").value[0]["configure"]
    yield "deleted", t.ask("DELETE", path)
    yield "deleted again", t.ask("DELETE", path)
    yield "gone", t.ask("GET", path + "/permissions")


@case
def users(t: Trial):
    name = t.name("u")
    path = f"/api/users/{name}"
    t.later.append(lambda: t.ask("DELETE", path))
    yield "without tags", t.ask("PUT", path, {"password": "p"})
    yield "made", t.ask("PUT", path, {"password": "p", "tags": "administrator, management"})
    yield "its tags", t.ask("GET", path).value["tags"]
    yield "it asks", t.ask("GET", "/api/whoami", user=f"{name}:p").status
    yield "changed", t.ask("PUT", path, {"password_hash": "", "tags": []})
    yield "it asks without a password", t.ask("GET", "/api/whoami", user=f"{name}:").status
    hashed = {"password_hash": "2lmoth8l4H0DViLaK9Fxi6l9ds8=", "hashing_algorithm": "rabbit_password_hashing_md5"}
    yield "with a hash", t.ask("PUT", path, {**hashed, "tags": ""})
    row = t.ask("GET", path).value
    yield "its hash", {key: row[key] for key in hashed}
    yield "limited", t.ask("PUT", f"/api/user-limits/{name}/max-channels", {"value": 6})
    yield "its limits", t.ask("GET", path).value["limits"]
    yield "its limits, listed", t.ask("GET", f"/api/user-limits/{name}")
    for wrong in ({"password_hash": "!", "tags": ""}, {"password": "x", "password_hash": "YWI=", "tags": ""}, "{"):
        yield f"wrong: {wrong}", t.ask("PUT", path, wrong)
    yield "without permissions", name in [row["name"] for row in t.ask("GET", "/api/users/without-permissions").value]
    yield "several, one unknown", t.ask("POST", "/api/users/bulk-delete", {"users": [t.name("nobody")]})
    yield "several", t.ask("POST", "/api/users/bulk-delete", {"users": [name]})
    yield "gone", t.ask("DELETE", path)


@case
def permissions(t: Trial):
    at = vhost(t)
    one = user(t, "u", "").split(":")[0]
    path = f"/api/permissions/{at}/{one}"
    every = {"configure": ".*", "write": "^a", "read": ""}
    yield "none", t.ask("GET", path)
    yield "set", t.ask("PUT", path, every)
    yield "set again", t.ask("PUT", path, every)
    yield "shown", t.ask("GET", path)
    yield "of the user", len(t.ask("GET", f"/api/users/{one}/permissions").value)
    yield "not all said", t.ask("PUT", path, {"configure": ".*"})
    yield "no expression", t.ask("PUT", path, every | {"read": "["})
    yield "nobody", t.ask("PUT", f"/api/permissions/{at}/{t.name('nobody')}", every)
    yield "taken", t.ask("DELETE", path)
    yield "taken again", t.ask("DELETE", path)
    path = f"/api/topic-permissions/{at}/{one}"
    topics = {"exchange": "amq.topic", "write": "^a", "read": ".*"}
    yield "topics", t.ask("PUT", path, topics)
    yield "topics again", t.ask("PUT", path, topics)
    yield "topics shown", t.ask("GET", path)
    yield "topics taken", t.ask("DELETE", path)
    yield "topics taken again", t.ask("DELETE", path)


@case
def exchanges(t: Trial):
    at = vhost(t)
    path = f"/api/exchanges/{at}/e"
    yield "made", t.ask("PUT", path)
    yield "made again", t.ask("PUT", path, {"type": "direct", "arguments": []})
    row = t.ask("GET", path).value
    yield "shown", {key: row[key] for key in ("name", "vhost", "type", "durable", "auto_delete", "internal", "arguments")}
    for other in ({"type": "fanout"}, {"durable": True}, {"arguments": {"alternate-exchange": "x"}}):
        yield f"there as another: {other}", t.ask("PUT", path, other)
    for wrong in ({"type": "nope"}, {"durable": "maybe"}, {"node": "x@y"}, "{"):
        yield f"wrong: {wrong}", t.ask("PUT", f"/api/exchanges/{at}/f", wrong)
    yield "reserved", t.ask("PUT", f"/api/exchanges/{at}/amq.zz", {})
    yield "the default one", t.ask("GET", f"/api/exchanges/{at}/amq.default").value["name"]
    yield "listed", t.ask("GET", f"/api/exchanges/{at}?columns=name,type")
    yield "a system one deleted", t.ask("DELETE", f"/api/exchanges/{at}/amq.direct")
    yield "deleted", t.ask("DELETE", path)
    yield "deleted again", t.ask("DELETE", path)
    yield "nowhere", t.ask("PUT", f"/api/exchanges/{t.name('nowhere')}/e", {})
    yield "methods", allowed(t.ask("POST", path, {}))


@case
def queues(t: Trial):
    at = vhost(t)
    path = f"/api/queues/{at}/q"
    yield "made", t.ask("PUT", path, {"durable": "true"})
    yield "made again", t.ask("PUT", path, {"durable": True, "arguments": []})
    for other in ({"durable": False}, {"durable": True, "arguments": {"x-message-ttl": 5}}):
        yield f"there as another: {other}", t.ask("PUT", path, other)
    for wrong in ({"arguments": {"x-queue-type": "nope"}}, {"arguments": {"x-message-ttl": "5"}}, {"arguments": {"a": None}},
                  {"arguments": {"x-queue-type": "quorum"}}, {"durable": "x"}, {"node": "x@y"}):
        yield f"wrong: {wrong}", t.ask("PUT", f"/api/queues/{at}/r", wrong)
    yield "reserved", t.ask("PUT", f"/api/queues/{at}/amq.x", {})
    yield "any arguments", t.ask("PUT", f"/api/queues/{at}/s", {"arguments": {"x-n": 5, "f": 1.5, "l": [1, "a"], "o": {"a": 1}}})
    yield "arguments shown", t.ask("GET", f"/api/queues/{at}/s").value["arguments"]
    yield "bindings", t.ask("GET", path + "/bindings")
    yield "purged", t.ask("DELETE", path + "/contents")
    yield "an unknown action", t.ask("POST", path + "/actions", {"action": "x"})
    yield "deleted", t.ask("DELETE", path + "?if-empty=true&if-unused=true")
    yield "deleted again", t.ask("DELETE", path)
    yield "nowhere", t.ask("GET", f"/api/queues/{t.name('nowhere')}")
    yield "methods", allowed(t.ask("GET", path + "/get"))


@case
def messages(t: Trial):
    at = vhost(t)
    t.ask("PUT", f"/api/queues/{at}/q", {"durable": True})
    publish = f"/api/exchanges/{at}/amq.default/publish"
    take = f"/api/queues/{at}/q/get"
    message = {"properties": {}, "routing_key": "q", "payload": "one", "payload_encoding": "string"}
    one = {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"}
    yield "published", t.ask("POST", publish, message)
    yield "to nobody", t.ask("POST", publish, message | {"routing_key": "nowhere"})
    rich = {"delivery_mode": 2, "headers": {"a": 1, "b": [True, 1.5]}, "expiration": "60000", "timestamp": 1700000000, "type": "t"}
    yield "with properties", t.ask("POST", publish, message | {"properties": rich, "payload": "//8=", "payload_encoding": "base64"})
    yield "seen", t.ask("POST", take, one)
    yield "seen again", t.ask("POST", take, one | {"count": "2", "truncate": 2})
    for wrong in ({"payload_encoding": "x"}, {"payload": "!", "payload_encoding": "base64"}, {"payload": {}}, {"properties": {"delivery_mode": "2"}},
                  {"properties": {"expiration": 60}}, {"properties": {"user_id": "x"}}):
        yield f"wrong: {wrong}", t.ask("POST", publish, message | wrong)
    yield "without a key", t.ask("POST", publish, {"properties": {}})
    yield "not empty", t.ask("DELETE", f"/api/queues/{at}/q?if-empty=true")
    yield "taken", [row["payload"] for row in t.ask("POST", take, one | {"ackmode": "ack_requeue_false"}).value]
    yield "rejected", [row["message_count"] for row in t.ask("POST", take, one | {"ackmode": "reject_requeue_false"}).value]
    yield "empty", t.ask("POST", take, one)
    for wrong in ({"count": "x"}, {"encoding": "x"}):
        yield f"wrong: {wrong}", t.ask("POST", take, one | wrong)
    yield "no queue", t.ask("POST", f"/api/queues/{at}/nope/get", one)


@case
def bindings(t: Trial):
    at = vhost(t)
    for name in ("a", "b"):
        t.ask("PUT", f"/api/exchanges/{at}/{name}", {"type": "topic", "durable": True})
    t.ask("PUT", f"/api/queues/{at}/q", {"durable": True})
    path = f"/api/bindings/{at}/e/a/q/q"
    for key in ("", "k", "a/b c", "~", "é.#*"):
        answer = t.ask("POST", path, {"routing_key": key})
        yield f"bound by {key!r}", [answer.status, answer.headers.get("location")]
    yield "again", t.ask("POST", path, {"routing_key": "k"})
    yield "between exchanges", t.ask("POST", f"/api/bindings/{at}/e/a/e/b", {})
    yield "listed", t.ask("GET", path)
    yield "one", t.ask("GET", path + "/k")
    yield "one by its location", t.ask("GET", path + "/a%252Fb%2Bc").status
    yield "into", t.ask("GET", f"/api/exchanges/{at}/b/bindings/destination")
    yield "taken", t.ask("DELETE", path + "/k")
    yield "taken again", t.ask("DELETE", path + "/k")
    yield "in use", t.ask("DELETE", f"/api/exchanges/{at}/a?if-unused=true")
    yield "no exchange", t.ask("POST", f"/api/bindings/{at}/e/nope/q/q", {})
    yield "no queue", t.ask("POST", f"/api/bindings/{at}/e/a/q/nope", {})
    yield "the default exchange", t.ask("POST", f"/api/bindings/{at}/e/amq.default/q/q", {})


@case
def policies(t: Trial):
    at = vhost(t)
    for kind in ("policies", "operator-policies"):
        path = f"/api/{kind}/{at}/p"
        policy = {"pattern": "^q", "definition": {"max-length": 10}}
        yield f"{kind}: made", t.ask("PUT", path, policy)
        yield f"{kind}: changed", t.ask("PUT", path, policy | {"priority": 5, "apply-to": "queues"})
        yield f"{kind}: shown", t.ask("GET", path)
        yield f"{kind}: listed", t.ask("GET", f"/api/{kind}/{at}")
        for wrong in ({"definition": {}}, {"definition": {"nope": 1}}, {"pattern": "["}, {"definition": {"max-length": "10"}}, {"apply-to": "nope"}):
            yield f"{kind}: wrong: {wrong}", t.ask("PUT", path, policy | wrong)
        yield f"{kind}: nothing said", t.ask("PUT", path, {})
    t.ask("PUT", f"/api/queues/{at}/q", {"durable": True})
    row = t.eventually(lambda: (row := t.ask("GET", f"/api/queues/{at}/q").value).get("policy") and row)
    yield "of a queue", {key: row[key] for key in ("policy", "operator_policy", "effective_policy_definition")}
    for kind in ("policies", "operator-policies"):
        yield f"{kind}: deleted", t.ask("DELETE", f"/api/{kind}/{at}/p")
        yield f"{kind}: deleted again", t.ask("DELETE", f"/api/{kind}/{at}/p")


@case
def parameters_and_limits(t: Trial):
    at = vhost(t)
    path = f"/api/parameters/federation-upstream/{at}/u"
    upstream = {"value": {"uri": "amqp://127.0.0.1:1"}}
    yield "set", t.ask("PUT", path, upstream)
    yield "set again", t.ask("PUT", path, upstream)
    yield "shown", t.ask("GET", path)
    yield "nothing said", t.ask("PUT", path, {})
    yield "nothing in it", t.ask("PUT", path, {"value": {}})
    yield "nobody's", t.ask("PUT", f"/api/parameters/nope/{at}/u", {"value": 1})
    yield "a policy", t.ask("PUT", f"/api/parameters/policy/{at}/u", {"value": {"pattern": "a", "definition": {"max-length": 1}}})
    yield "taken", t.ask("DELETE", path)
    yield "taken again", t.ask("DELETE", path)
    path = f"/api/global-parameters/{t.name('g')}"
    yield "the cluster's", t.ask("PUT", path, {"value": {"a": [1, None, True]}})
    yield "the cluster's again", t.ask("PUT", path, {"value": 2})
    yield "the cluster's, shown", t.ask("GET", path)
    yield "the cluster's, taken", t.ask("DELETE", path)
    yield "the cluster's, taken again", t.ask("DELETE", path)
    limits = f"/api/vhost-limits/{at}"
    yield "limited", t.ask("PUT", limits + "/max-queues", {"value": 50})
    yield "limits", t.ask("GET", limits)
    yield "limits as a parameter", t.ask("GET", f"/api/parameters/vhost-limits/{at}/limits")
    for wrong in ("max-nope", "max-connections"):
        yield f"wrong: {wrong}", t.ask("PUT", f"{limits}/{wrong}", {"value": 5 if wrong == "max-nope" else "5"})
    yield "lifted", t.ask("DELETE", limits + "/max-queues")
    yield "no limits", t.ask("GET", limits)


@case
def tags(t: Trial):
    """The visibility and the permitted operations for each user."""
    at = vhost(t)
    other = vhost(t)
    t.ask("PUT", f"/api/queues/{at}/q", {"durable": True})
    t.ask("PUT", f"/api/queues/{other}/q", {"durable": True})
    policy = {"pattern": "x", "definition": {"max-length": 1}}
    for tag in ("management", "policymaker", "monitoring", "administrator"):
        who = user(t, tag, tag, at, "^mine")
        ask = lambda method, path, body=None: t.ask(method, path, body, user=who)
        yield f"{tag}: queues", sorted({row["vhost"] for row in ask("GET", "/api/queues").value} & {at, other})
        yield f"{tag}: another vhost", ask("GET", f"/api/queues/{other}").status
        yield f"{tag}: a queue of its own", ask("PUT", f"/api/queues/{at}/mine-{tag}", {"durable": True})
        yield f"{tag}: another queue", ask("PUT", f"/api/queues/{at}/others-{tag}", {"durable": True})
        yield f"{tag}: messages", ask("POST", f"/api/queues/{at}/q/get", {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"})
        yield f"{tag}: a policy", ask("PUT", f"/api/policies/{at}/{tag}", policy)
        yield f"{tag}: an operator's policy", ask("PUT", f"/api/operator-policies/{at}/{tag}", policy)
        for path in ("nodes", "users", "permissions", "parameters", "definitions", "user-limits", "overview", "connections"):
            yield f"{tag}: {path}", ask("GET", f"/api/{path}").status
        yield f"{tag}: a user", ask("PUT", f"/api/users/{t.name('new')}", {"tags": ""}).status
        t.ask("DELETE", f"/api/users/{t.name('new')}")


@case
def lists(t: Trial):
    at = vhost(t)
    for name in ("a b", "b", "Q1", "q10", "q2"):
        t.ask("PUT", f"/api/queues/{at}/{quote(name)}", {"durable": True})
    for query in ("columns=name", "sort=name&sort_reverse=true&columns=name", "sort=nope&columns=name", "page=1&page_size=2&columns=name",
                  "page=3&page_size=2&columns=name", "page=1&name=Q1&columns=name", "page=1&name=%5Eq&use_regex=true&columns=name&sort=name",
                  "page=9", "page=0", "page=1&page_size=0", "page=1&page_size=501", "page=x", "page=1&name=%5B&use_regex=true",
                  "columns=nope.nope&page=1&page_size=1"):
        yield query, t.ask("GET", f"/api/queues/{at}?{query}")
    yield "samples without steps", t.ask("GET", "/api/overview?lengths_age=60&lengths_incr=0")


@case
def definitions(t: Trial):
    at = vhost(t)
    path = f"/api/definitions/{at}"
    queue = {"name": "q", "vhost": at, "durable": True, "auto_delete": False, "arguments": {}}
    binding = {"source": "amq.direct", "vhost": at, "destination": "q", "destination_type": "queue", "routing_key": "k", "arguments": {}}
    yield "imported", t.ask("POST", "/api/definitions", {"queues": [queue], "bindings": [binding]})
    yield "imported again", t.ask("POST", "/api/definitions", {"queues": [queue], "bindings": [binding]})
    yield "there as another", t.ask("POST", "/api/definitions", {"queues": [queue | {"durable": False}]})
    yield "to nothing", t.ask("POST", "/api/definitions", {"bindings": [binding | {"source": "nope"}]})
    yield "nothing", t.ask("POST", "/api/definitions", {"nope": []})
    for wrong in ({"queues": [queue | {"vhost": t.name("nope")}]}, {"queues": [{"name": "x", "vhost": at}]}, {"users": [{"name": t.name("x")}]},
                  {"policies": [{"vhost": at, "name": "p", "pattern": "", "apply-to": "all", "definition": {"bad": 1}, "priority": 0}]}, "{", "[]"):
        yield f"wrong: {wrong}", t.ask("POST", "/api/definitions", wrong)
    yield "as another type", t.ask("POST", "/api/definitions", {}, content_type="text/plain").status
    yield "into the vhost", t.ask("POST", path, {"queues": [{key: queue[key] for key in queue if key != "vhost"} | {"name": "r"}]})
    exported = t.ask("GET", path).value
    # Only some versions import the incomplete queue "x" above.
    rows = [row for row in exported["queues"] if row["name"] != "x"]
    yield "exported", sorted([row[key] for key in ("name", "durable", "auto_delete", "arguments")] for row in rows)
    yield "and", {key: exported[key] for key in ("exchanges", "bindings", "policies", "parameters")}
    exported = t.ask("GET", "/api/definitions").value
    yield "everything", kinds(exported, "rabbit_version rabbitmq_version users vhosts permissions topic_permissions parameters "
                                        "global_parameters policies queues exchanges bindings")
    yield "saved", t.ask("GET", "/api/definitions?download=a.json").headers.get("content-disposition").replace('"', "")


@case(alone=True)
def checks(t: Trial):
    for path in ("health/checks/alarms", "health/checks/local-alarms", "health/checks/virtual-hosts", "health/checks/protocol-listener/amqp",
                 "health/checks/protocol-listener/http", "health/checks/certificate-expiration/1/months", "healthchecks/node", f"aliveness-test/{ROOT}"):
        yield path, t.ask("GET", f"/api/{path}")
    for path in ("health/checks/nope", "health/checks/protocol-listener/mqtt", "health/checks/port-listener/x", "health/checks/port-listener/1",
                 "health/checks/certificate-expiration/1/moons", "aliveness-test/nope"):
        yield path, t.ask("GET", f"/api/{path}").status
    t.ask("DELETE", f"/api/queues/{ROOT}/aliveness-test")


QUEUE = """name vhost type durable auto_delete exclusive arguments node state consumers messages messages_details.rate messages_ready
messages_unacknowledged message_bytes message_bytes_ready message_bytes_unacknowledged policy operator_policy effective_policy_definition
message_stats.publish message_stats.publish_details.rate message_stats.deliver_get message_stats.ack"""
CONNECTION = """name vhost user node type state protocol auth_mechanism channels channel_max frame_max timeout client_properties connected_at
host port peer_host peer_port recv_oct recv_oct_details.rate send_oct send_pend ssl user_provided_name"""
CHANNEL = """name number vhost user node state confirm transactional prefetch_count global_prefetch_count consumer_count messages_unacknowledged
messages_unconfirmed messages_uncommitted acks_uncommitted connection_details.name connection_details.peer_port message_stats.publish"""
CONSUMER = """consumer_tag ack_required active activity_status exclusive prefetch_count arguments queue.name queue.vhost channel_details.name
channel_details.connection_name channel_details.number channel_details.peer_port channel_details.node channel_details.user"""
OVERVIEW = """management_version rabbitmq_version cluster_name erlang_version node rates_mode exchange_types listeners contexts message_stats.publish
message_stats.publish_details.rate queue_totals.messages object_totals.queues object_totals.connections churn_rates.connection_created
statistics_db_event_queue"""
NODE = """name type running uptime os_pid processors mem_used mem_limit mem_alarm disk_free disk_free_limit disk_free_alarm fd_used fd_total
sockets_used sockets_total run_queue partitions applications exchange_types auth_mechanisms enabled_plugins rates_mode"""


@case
def rows(t: Trial):
    """The types of all statistics fields while a client is active."""
    channel = t.channel(confirm=True, properties={"connection_name": t.name("client")})
    queue = t.queue(channel)
    t.put(channel, queue, b"one", b"two")
    channel.call("basic.consume", queue=queue, consumer_tag=t.name("tag"), arguments={"x-priority": 5})
    path = f"/api/queues/{ROOT}/{queue}"

    def counted(row: dict) -> bool:
        # RabbitMQ reports the statistics of the queue, the channel and the consumer separately.
        details = [consumer["channel_details"] for consumer in row.get("consumer_details", [])]
        delivered = row.get("message_stats", {}).get("deliver_get") and row.get("messages_unacknowledged") == 2
        return delivered and row.get("consumers") and any(details)

    row = t.eventually(lambda: counted(row := t.ask("GET", path).value) and row)
    yield "queue", kinds(row, QUEUE)
    yield "messages", [row["messages"], row["messages_unacknowledged"], row["consumers"], row["message_stats"]["publish"]]
    yield "its consumer", kinds(row["consumer_details"][0], CONSUMER)
    yield "who that is", [row["consumer_details"][0][key] for key in ("consumer_tag", "arguments", "ack_required")]
    mine = lambda rows: [row for row in rows if row.get("user_provided_name") == t.name("client") and "state" in row]
    connection = t.eventually(lambda: mine(t.ask("GET", "/api/connections").value))[0]
    yield "connection", kinds(connection, CONNECTION)
    yield "connection by its name", t.ask("GET", f"/api/connections/{quote(connection['name'])}").status
    channels = t.eventually(lambda: t.ask("GET", f"/api/connections/{quote(connection['name'])}/channels").value)
    yield "channel", kinds(channels[0], CHANNEL)
    yield "overview", kinds(t.ask("GET", "/api/overview").value, OVERVIEW)
    yield "node", kinds(t.ask("GET", "/api/nodes").value[0], NODE)
    yield "closed", t.ask("DELETE", f"/api/connections/{quote(connection['name'])}", x_reason="for a test")
    yield "the client hears", [(event := channel.connection.wait("connection.close")).reply_code, event.reply_text]
    t.ask("DELETE", path)


@case
def sole_consumers(t: Trial):
    """A queue's sole consumer, and the consumers that are waiting."""
    first = t.channel()
    second = t.channel()
    single = t.name("single")
    own = t.name("own")
    first.call("queue.declare", queue=single, arguments={"x-single-active-consumer": True})
    first.call("queue.declare", queue=own)
    first.call("basic.consume", queue=single, consumer_tag="first")
    second.call("basic.consume", queue=single, consumer_tag="second")
    second.call("basic.consume", queue=own, consumer_tag="alone", exclusive=True)

    def shown(queue: str, field: str, tag: str, consumers: int) -> list:

        def is_there(row: dict) -> bool:
            details = row.get("consumer_details", [])
            return row.get(field) == tag and len(details) == consumers and any(one["active"] for one in details)

        row = t.eventually(lambda: is_there(row := t.ask("GET", f"/api/queues/{ROOT}/{queue}").value) and row)
        details = sorted([it["consumer_tag"], it["active"], it["activity_status"]] for it in row["consumer_details"])
        return [row["single_active_consumer_tag"], row["exclusive_consumer_tag"], details]

    yield "one waits", shown(single, "single_active_consumer_tag", "first", 2)
    yield "exclusive", shown(own, "exclusive_consumer_tag", "alone", 1)
    first.call("basic.cancel", consumer_tag="first")
    yield "the next one", shown(single, "single_active_consumer_tag", "second", 1)
    for queue in (single, own):
        t.ask("DELETE", f"/api/queues/{ROOT}/{queue}")


@case
def head_and_traffic(t: Trial):
    """The timestamp of the next message. The default `rates_mode` does not report traffic per source and destination."""
    channel, queue = t.filled()
    t.put(channel, queue, b"one", timestamp=1000)
    t.put(channel, queue, b"two", timestamp=2000)
    channel.call("basic.get", queue=queue, no_ack=True)
    counted = lambda row: row.get("message_stats", {}).get("deliver_get") and row.get("messages") == 1 and row.get("head_message_timestamp")
    row = t.eventually(lambda: counted(row := t.ask("GET", f"/api/queues/{ROOT}/{queue}").value) and row)
    yield "timestamp", row["head_message_timestamp"]
    exchange = t.ask("GET", f"/api/exchanges/{ROOT}/amq.default").value
    yield "mode", t.ask("GET", "/api/overview").value["rates_mode"]
    yield "traffic", [row["incoming"], row["deliveries"], exchange["incoming"], exchange["outgoing"]]
    t.ask("DELETE", f"/api/queues/{ROOT}/{queue}")


@case(recent=True)
def protected_users(t: Trial):
    path = f"/api/users/{t.name('u')}"
    yield "created", t.ask("PUT", path, {"password": "p", "tags": "protected"})
    yield "changed", t.ask("PUT", path, {"password": "q", "tags": "protected"})
    yield "deleted", t.ask("DELETE", path)


@case(recent=True)
def vhost_deletion_protection(t: Trial):
    path = f"/api/vhosts/{vhost(t)}"
    yield "protected", t.ask("POST", path + "/deletion/protection", {})
    yield "shown", t.ask("GET", path).value["protected_from_deletion"]
    yield "delete", t.ask("DELETE", path).status
    yield "lifted", t.ask("DELETE", path + "/deletion/protection")
    yield "deleted", t.ask("DELETE", path)


@case(recent=True)
def default_queue_type(t: Trial):
    at = vhost(t)
    yield "set", t.ask("PUT", f"/api/vhosts/{at}", {"default_queue_type": "quorum"})
    yield "shown", t.ask("GET", f"/api/vhosts/{at}").value["default_queue_type"]
    connection = t.connect(vhost=at)
    for name, how in (("durable", {"durable": True}), ("transient", {}), ("auto-delete", {"durable": True, "auto_delete": True}),
                      ("exclusive", {"durable": True, "exclusive": True}),
                      ("explicit", {"durable": True, "arguments": {"x-queue-type": "classic"}})):
        for label in (name, f"{name}, again"):
            yield label, connection.channel().call("queue.declare", queue=name, **how)
        yield f"{name}: type", t.ask("GET", f"/api/queues/{at}/{name}").value["type"]
    yield "server-named", connection.channel().call("queue.declare", durable=True)


@case(alone=True, recent=True)
def recent_checks(t: Trial):
    leaderless = "quorum-queues-without-elected-leaders"
    for path in ("is-in-service", "ready-to-serve-clients", "below-node-connection-limit", "metadata-store/initialized",
                 "metadata-store/initialized/with-data", "protocol-listener/amqp,http", "reached-target-cluster-size",
                 f"{leaderless}/all-vhosts", f"{leaderless}/all-vhosts/pattern/%5Eq", f"{leaderless}/vhost/{ROOT}",
                 f"{leaderless}/vhost/{ROOT}/pattern/%5Eq"):
        answer = t.ask("GET", f"/api/health/checks/{path}")
        yield path, [answer.status, answer.value.get("status")]


@case(recent=True)
def recent_routes(t: Trial):
    at = vhost(t)
    t.ask("PUT", f"/api/queues/{at}/q", {"durable": True, "arguments": {"x-queue-type": "quorum"}})
    for path in ("version", "deprecated-features", "deprecated-features/used", "queues/detailed?page=1&page_size=1",
                 "auth/hash_password/secret", "connections/username/nobody", "config/effective", f"queues/quorum/{at}/q/status"):
        answer = t.ask("GET", f"/api/{path}")
        yield path, [answer.status, kind(answer.value)]


@case(recent=True)
def quorum_queue_row(t: Trial):
    queue = t.queue(t.channel(), arguments={"x-queue-type": "quorum", "x-delivery-limit": 5})
    row = t.queue_row(queue, lambda row: row.get("delivery_limit") == 5)
    yield "fields", kinds(row, "type leader members online messages_dlx message_bytes_dlx messages_ready_high messages_ready_normal "
                               "messages_ready_returned")
    yield "delivery limit", row.get("delivery_limit")


@case(recent=True)
def shovel_protocols(t: Trial):
    at = vhost(t)
    for protocol in ("amqp091", "local"):
        ends = {"src-protocol": protocol, "src-uri": f"amqp:///{at}", "src-queue": f"{protocol} source",
                "dest-protocol": protocol, "dest-uri": f"amqp:///{at}", "dest-queue": f"{protocol} target"}
        channel = t.channel(confirm=True, vhost=at)
        for end in ("src-queue", "dest-queue"):
            channel.call("queue.declare", queue=ends[end], durable=True)
        t.put(channel, ends["src-queue"], "moved")
        answer = t.ask("PUT", f"/api/parameters/shovel/{at}/{protocol}", {"value": ends})
        yield protocol, [answer.status, t.bodies(channel, ends["dest-queue"], 20 if answer.status == 201 else 0)]


@case(recent=True)
def federation_upstream_keys(t: Trial):
    at = vhost(t)
    for key, value in (("queue-type", "quorum"), ("resource-cleanup-mode", "never"), ("bind-nowait", True),
                       ("channel-use-mode", "single"), ("consumer-tag", "mine")):
        upstream = {"uri": "amqp://127.0.0.1:1", key: value}
        yield key, t.ask("PUT", f"/api/parameters/federation-upstream/{at}/{key}", {"value": upstream})
