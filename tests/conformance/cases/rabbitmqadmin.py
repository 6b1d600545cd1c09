"""RabbitMQ's own tool for scripts: every subcommand, with what it prints and how it ends."""

import json
import shutil
import subprocess
import tempfile

from tests.conformance.trial import Trial, case

PROGRAM = "rabbitmqadmin"


class Admin:
    """The tool in a virtual host of its own."""

    def __init__(self, t: Trial):
        self.t = t
        self.vhost = t.name("v")
        t.later.append(lambda: self("delete", "vhost", f"name={self.vhost}"))

    def begin(self) -> "Admin":
        """Makes the virtual host."""
        self("declare", "vhost", f"name={self.vhost}")
        self("declare", "permission", f"vhost={self.vhost}", "user=guest", "configure=.*", "write=.*", "read=.*")
        return self

    def __call__(self, *arguments, given="") -> list:
        """How it ended, and the lines that it printed; of tables those of this case."""
        host, port = self.t.broker.apis[0]
        command = ["python3", shutil.which(PROGRAM) or PROGRAM, "--host", host, "--port", str(port), "--vhost", self.vhost, *arguments]
        done = subprocess.run(command, capture_output=True, text=True, input=given, timeout=60, check=False)
        return [done.returncode, (done.stdout + done.stderr).strip()]

    def rows(self, what: str, columns: str) -> list:
        """The rows of a listing that belong to this case."""
        status, text = self("--format=raw_json", "list", what, *columns.split())
        return [status, [row for row in json.loads(text or "[]") if self.t.mark in json.dumps(row)]]


@case
def declared_and_deleted(t: Trial):
    admin = Admin(t)
    user = t.name("u")
    at = f"vhost={t.name('v')}"
    may = ["configure=.*", "write=.*", "read=.*"]
    for line in (["vhost", f"name={admin.vhost}"], ["permission", at, "user=guest", *may], ["user", f"name={user}", "password=p", "tags=monitoring"],
                 ["permission", at, f"user={user}", *may], ["exchange", "name=x", "type=topic"],
                 ["queue", "name=q", "durable=true", 'arguments={"x-max-length":5}'], ["queue", "name=k", "queue_type=quorum"],
                 ["binding", "source=x", "destination=q", "routing_key=a.b"],
                 ["policy", "name=p", "pattern=^q", 'definition={"max-length":3}', "apply-to=queues"],
                 ["operator_policy", "name=o", "pattern=^q", 'definition={"max-length":2}', "apply-to=queues"],
                 ["vhost_limit", at, "name=max-queues", "value=9"],
                 ["parameter", "component=federation-upstream", "name=up", 'value={"uri":"amqp://localhost:1"}'],
                 ["exchange", "name=x", "type=fanout"], ["nothing"]):
        yield f"declare {' '.join(line)}", admin("declare", *line)
    for what, columns in (("exchanges", "name vhost type durable"), ("queues", "name vhost durable arguments"), ("bindings", "vhost source destination routing_key properties_key"),
                          ("users", "name tags"), ("vhosts", "name"), ("permissions", "user vhost configure write read"), ("policies", "name vhost pattern definition priority apply-to"),
                          ("operator_policies", "name vhost pattern definition priority apply-to"), ("vhost_limits", "vhost value"), ("parameters", "name vhost component value")):
        status, rows = admin.rows(what, columns)
        yield f"list {what}", [status, sorted(rows, key=lambda row: json.dumps(row, sort_keys=True))]
    yield "a table", admin("list", "queues", "name", "durable")
    yield "publish", admin("publish", "routing_key=a.b", "exchange=x", "payload=hello")
    yield "publish to nobody", admin("publish", "routing_key=nobody", "exchange=x", "payload=hello")
    yield "publish what is given", admin("publish", "routing_key=q", given="from a pipe")
    yield "get", admin("get", "queue=q", "ackmode=ack_requeue_true")
    yield "get several", admin("get", "queue=q", "count=5", "ackmode=ack_requeue_false")
    yield "get nothing", admin("get", "queue=q")
    yield "purge", admin("purge", "queue", "name=q")
    for line in (["binding", "source=x", "destination=q", "destination_type=queue", "properties_key=a.b"], ["queue", "name=q"], ["queue", "name=q"], ["exchange", "name=x"],
                 ["policy", "name=p"], ["operator_policy", "name=o"], ["vhost_limit", at, "name=max-queues"], ["parameter", "component=federation-upstream", "name=up"],
                 ["permission", at, f"user={user}"], ["user", f"name={user}"], ["vhost", f"name={admin.vhost}"]):
        yield f"delete {' '.join(line)}", admin("delete", *line)


@case
def definitions(t: Trial):
    admin = Admin(t).begin()
    admin("declare", "queue", "name=q")
    with tempfile.TemporaryDirectory() as directory:
        file = f"{directory}/definitions.json"
        status, text = admin("export", file)
        yield "export", [status, text.replace(file, "FILE")]
        admin("delete", "queue", "name=q")
        status, text = admin("import", file)
        yield "import", [status, text.replace(file, "FILE")]
    yield "is back", admin.rows("queues", "name vhost")


@case
def clients(t: Trial):
    admin = Admin(t).begin()
    channel = t.channel(vhost=admin.vhost, properties={"connection_name": t.name("client")})
    queue = t.queue(channel)
    channel.call("basic.consume", queue=queue, consumer_tag=t.name("tag"))
    mine = lambda what, columns: admin.rows(what, columns)[1]
    connection = t.eventually(lambda: mine("connections", "name user user_provided_name"))[0]
    yield "list connections", [connection["user"], connection["user_provided_name"]]
    yield "list channels", [row["user"] for row in t.eventually(lambda: [
        row for row in json.loads(admin("--format=raw_json", "list", "channels", "name", "user")[1]) if row["name"].startswith(connection["name"])])]
    yield "list consumers", t.eventually(lambda: mine("consumers", "consumer_tag queue.name"))
    yield "list nodes", admin("--format=raw_json", "list", "nodes", "running")[0]
    yield "show overview", admin("--format=raw_json", "show", "overview", "object_totals.queues")[0]
    yield "close connection", admin("close", "connection", f"name={connection['name']}")
    yield "the client hears", channel.connection.wait("connection.close").reply_code
    yield "close it again", admin("close", "connection", f"name={connection['name']}")[0]
