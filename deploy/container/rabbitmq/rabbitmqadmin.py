#!/usr/bin/python3
"""Manages a broker through its HTTP API, with the syntax of rabbitmqadmin 1 or 2.

The commands below have the syntax of version 2, such as `queues declare --name orders`. A command line that is valid for
version 1, such as `declare queue name=orders`, runs rabbitmqadmin-v1.
"""

import argparse
import base64
import dataclasses
import getopt
import json
import os
import ssl
import sys
import tomllib
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

# The parsed options, by their names with underscores.
Options = dict[str, Any]

V1_SHORT = "c:N:H:P:V:u:p:U:qskt:f:S:Rd:"
V1_LONG = ["config=", "node=", "host=", "port=", "path-prefix=", "vhost=", "username=", "password=", "base-uri=", "quiet", "ssl",
           "ssl-key-file=", "ssl-cert-file=", "ssl-ca-cert-file=", "ssl-disable-hostname-verification", "ssl-insecure",
           "request-timeout=", "format=", "sort=", "sort-reverse", "depth=", "bash-completion", "version"]
V1_VERBS = {"list", "show", "declare", "delete", "close", "purge", "export", "import", "publish", "get", "help"}
# Version 1 has the verbs and options of these commands, but not the commands.
V2_ONLY = {"publish message", "get messages", "delete permissions", "close user_connections", "list user_connections",
           "list user_limits", "list feature_flags"}

# The notation of options: `name|alias|a`, then `!` if required, `?` if a switch, or `=default`.
CONNECTION = ("config|c node|N host|hostname|H port|P base-uri|U path-prefix username|u password|p use-tls? insecure|k? "
              "tls-ca-cert-file tls-cert-file tls-key-file timeout quiet|q?")
# These may also follow the command.
ANYWHERE = "vhost|V non-interactive?"
VARIABLES = {"config": "CONFIG_FILE_PATH", "node": "NODE_ALIAS", "host": "TARGET_HOST", "port": "TARGET_PORT", "base_uri": "BASE_URI",
             "path_prefix": "API_PATH_PREFIX", "vhost": "TARGET_VHOST", "username": "USERNAME", "password": "PASSWORD",
             "use_tls": "USE_TLS", "timeout": "TIMEOUT", "quiet": "QUIET_MODE", "non_interactive": "NON_INTERACTIVE_MODE"}
# The keys of the configuration file that differ from the options.
FILE_KEYS = {"hostname": "host", "virtual_host": "vhost", "tls": "use_tls", "ca_certificate_bundle_path": "tls_ca_cert_file",
             "client_certificate_file_path": "tls_cert_file", "client_private_key_file_path": "tls_key_file"}
DEFAULTS = {"host": "localhost", "path_prefix": "/api", "vhost": "/", "username": "guest", "password": "guest", "timeout": 60}


def boolean(text: str) -> bool:
    if text not in ("true", "false"):
        raise ValueError(f"expected true or false, found {text}")
    return text == "true"


TYPES: dict[str, Callable[[str], Any]] = {
    **dict.fromkeys(["arguments", "definition", "value", "properties"], json.loads),
    **dict.fromkeys(["durable", "auto_delete", "trust_user_id", "use_tls", "quiet", "non_interactive"], boolean),
    **dict.fromkeys(["port", "timeout", "priority", "count", "max_length_bytes", "stream_max_segment_size_bytes", "reconnect_delay",
                     "prefetch_count", "max_hops", "ttl", "message_ttl"], int)}


@dataclasses.dataclass(frozen=True)
class Command:
    """A request. `names` are its spellings, and `columns` the fields of the response to print."""

    names: str
    request: str
    options: str = ""
    body: Callable[[Options], Any] = lambda _: None
    columns: str = ""


def fields(names: str) -> Callable[[Options], dict]:
    """Builds a body from the options that are set. A name is `field` or `field:option`."""
    sources = {name.split(":")[0]: name.split(":")[-1].replace("-", "_") for name in names.split()}
    return lambda options: {field: options[option] for field, option in sources.items() if options.get(option) is not None}


def parameter(names: str) -> Callable[[Options], dict]:
    return lambda options: {"value": fields(names)(options)}


def queue(options: Options) -> dict:
    return fields("durable auto_delete")(options) | {"arguments": {"x-queue-type": options["type"], **options["arguments"]}}


def stream(options: Options) -> dict:
    limits = fields("x-max-age:expiration x-max-length-bytes:max-length-bytes x-stream-max-segment-size-bytes:stream-max-segment-size-bytes")
    return {"durable": True, "arguments": {"x-queue-type": "stream", **limits(options), **options["arguments"]}}


def user(options: Options) -> dict:
    if ("password" in options) == ("password_hash" in options):
        raise ValueError("expected either --password or --password-hash")
    algorithm = f"rabbit_password_hashing_{options['hashing_algorithm'].lower().replace('-', '')}"
    return fields("password password_hash tags")(options) | {"hashing_algorithm": algorithm}


def read(file: str) -> bytes:
    return sys.stdin.buffer.read() if file == "-" else Path(file).read_bytes()


def message(options: Options) -> dict:
    payload = read(options["payload_file"]) if "payload_file" in options else os.fsencode(options["payload"])
    return fields("routing_key properties")(options) | {"payload": base64.b64encode(payload).decode(), "payload_encoding": "base64"}


def definitions(options: Options) -> dict:
    if ("file" in options) == ("stdin" in options):
        raise ValueError("expected either --file or --stdin")
    return json.loads(read(options.get("file", "-")))


def resource(noun: str, group: str, path: str, key: str, options: str, body: Callable[[Options], Any]) -> list[Command]:
    """The commands that declare and delete an object, which the options in `key` identify."""
    return [Command(f"declare {noun}, {group} declare, {group} set, {group} update", f"PUT {path}", f"{key} {options}", body),
            Command(f"delete {noun}, {group} delete, {group} clear", f"DELETE {path}", f"{key} idempotently?")]


def listing(group: str, path: str, columns: str) -> Command:
    return Command(f"list {group}, {group} list", f"GET {path}", "columns", columns=columns)


LIFETIME = "durable=true auto-delete=false arguments={}"
POLICY = "pattern! apply-to|applies-to! priority=0 definition!"
POLICY_FIELDS = "pattern apply-to priority definition"
QUEUE_COLUMNS = "name vhost type durable auto_delete arguments node state consumers messages"
BINDING = "source! destination-type! destination! routing-key! arguments={}"
BINDINGS = "bindings/{vhost}/e/{source}/{destination_type[0]}/{destination}"
SHOVEL = "name|n! source-uri! destination-uri! ack-mode=on-confirm reconnect-delay=5"
SHOVEL_FIELDS = "src-uri:source-uri dest-uri:destination-uri ack-mode reconnect-delay"
UNBIND = Command("delete binding, bindings delete, exchanges unbind", f"DELETE {BINDINGS}/{{properties_key}}", f"{BINDING} idempotently?")
EXPORTS = [Command("export definitions, definitions export", "GET definitions", "file=- stdout?"),
           Command("definitions export_from_vhost", "GET definitions/{vhost}", "file=- stdout?")]
COMMANDS = [
    *resource("queue", "queues", "queues/{vhost}/{name}", "name!", f"type=classic {LIFETIME}", queue),
    *resource("stream", "streams", "queues/{vhost}/{name}", "name!",
              "expiration! max-length-bytes stream-max-segment-size-bytes arguments={}", stream),
    *resource("exchange", "exchanges", "exchanges/{vhost}/{name}", "name!", f"type=direct {LIFETIME}",
              fields("type durable auto_delete arguments")),
    *resource("vhost", "vhosts", "vhosts/{name}", "name!", "default-queue-type description tracing?",
              fields("default_queue_type description tracing")),
    *resource("user", "users", "users/{name}", "name!", "password password-hash hashing-algorithm=SHA256 tags=", user),
    *resource("permissions", "permissions", "permissions/{vhost}/{username}", "username|user!", "configure! read! write!",
              fields("configure read write")),
    *resource("policy", "policies", "policies/{vhost}/{name}", "name!", POLICY, fields(POLICY_FIELDS)),
    *resource("operator_policy", "operator_policies", "operator-policies/{vhost}/{name}", "name!", POLICY, fields(POLICY_FIELDS)),
    *resource("parameter", "parameters", "parameters/{component}/{vhost}/{name}", "name! component!", "value!", fields("value")),
    *resource("global_parameter", "global_parameters", "global-parameters/{name}", "name!", "value!", fields("value")),
    *resource("vhost_limit", "vhost_limits", "vhost-limits/{vhost}/{name}", "name!", "value!", fields("value")),
    *resource("user_limit", "user_limits", "user-limits/{username}/{name}", "username|user! name!", "value!", fields("value")),
    Command("declare binding, bindings declare, exchanges bind", f"POST {BINDINGS}", BINDING, fields("routing_key arguments")),
    UNBIND,
    listing("queues", "queues/{vhost}", QUEUE_COLUMNS),
    listing("streams", "queues/{vhost}", QUEUE_COLUMNS),
    listing("exchanges", "exchanges/{vhost}", "name vhost type durable auto_delete arguments"),
    listing("bindings", "bindings", "vhost source destination destination_type routing_key arguments"),
    listing("vhosts", "vhosts", "name default_queue_type description tags"),
    listing("users", "users", "name tags"),
    listing("permissions", "permissions", "user vhost configure read write"),
    listing("policies", "policies", f"name vhost {POLICY_FIELDS}"),
    listing("operator_policies", "operator-policies", f"name vhost {POLICY_FIELDS}"),
    listing("global_parameters", "global-parameters", "name value"),
    listing("vhost_limits", "vhost-limits/{vhost}", "vhost value"),
    listing("user_limits", "user-limits", "user value"),
    listing("nodes", "nodes", "name running uptime mem_alarm disk_free_alarm"),
    listing("connections", "connections", "name node state protocol user channels"),
    listing("channels", "channels", "name vhost state consumer_count messages_unacknowledged"),
    listing("consumers", "consumers", "consumer_tag queue ack_required prefetch_count"),
    listing("feature_flags", "feature-flags", "name state"),
    listing("shovels", "shovels/{vhost}", "name vhost state"),
    Command("shovels list_all", "GET shovels", columns="name vhost state"),
    Command("list parameters, parameters list, parameters list_all", "GET parameters", columns="name vhost component value"),
    Command("parameters list_in", "GET parameters/{component}/{vhost}", "component!", columns="name vhost component value"),
    Command("list user_connections, users connections, connections list_of_user", "GET connections/username/{username}", "username|u!",
            columns="name node user vhost"),
    Command("queues show, streams show", "GET queues/{vhost}/{name}", "name! columns", columns=QUEUE_COLUMNS),
    Command("show overview", "GET overview", columns="cluster_name node rabbitmq_version object_totals queue_totals"),
    Command("purge queue, queues purge", "DELETE queues/{vhost}/{name}/contents", "name!"),
    Command("rebalance queues, queues rebalance", "POST rebalance/queues"),
    Command("close connection, connections close", "DELETE connections/{name}", "name! idempotently?"),
    Command("close user_connections, connections close_of_user", "DELETE connections/username/{username}", "username|u! idempotently?"),
    Command("publish message", "POST exchanges/{vhost}/{exchange}/publish",
            "routing-key|k= exchange|e= payload|m=test payload-file|f properties|p={}", message, "routed"),
    Command("get messages", "POST queues/{vhost}/{queue}/get", "queue|q! count|c=1 ack-mode|a=ack_requeue_false",
            lambda options: fields("count ackmode:ack-mode")(options) | {"encoding": "auto"},
            "exchange routing_key redelivered message_count properties payload payload_encoding"),
    *EXPORTS,
    Command("import definitions, definitions import", "POST definitions", "file stdin?", definitions),
    Command("definitions import_into_vhost", "POST definitions/{vhost}", "file stdin?", definitions),
    Command("health_check local_alarms", "GET health/checks/local-alarms"),
    Command("health_check cluster_wide_alarms", "GET health/checks/alarms"),
    Command("health_check node_is_quorum_critical", "GET health/checks/node-is-quorum-critical"),
    Command("health_check port_listener", "GET health/checks/port-listener/{port}", "port!"),
    Command("health_check protocol_listener", "GET health/checks/protocol-listener/{protocol}", "protocol!"),
    Command("shovels declare_amqp091", "PUT parameters/shovel/{vhost}/{name}",
            f"{SHOVEL} source-queue source-exchange source-exchange-routing-key destination-queue destination-exchange "
            "destination-exchange-routing-key predeclared-source? predeclared-destination?",
            parameter(f"{SHOVEL_FIELDS} src-queue:source-queue src-exchange:source-exchange src-exchange-key:source-exchange-routing-key "
                      "dest-queue:destination-queue dest-exchange:destination-exchange dest-exchange-key:destination-exchange-routing-key "
                      "src-predeclared:predeclared-source dest-predeclared:predeclared-destination")),
    Command("delete shovel, shovels delete", "DELETE parameters/shovel/{vhost}/{name}", "name! idempotently?"),
    Command("federation declare_upstream, federation declare_upstream_for_queues, federation declare_upstream_for_exchanges",
            "PUT parameters/federation-upstream/{vhost}/{name}",
            "name! uri! reconnect-delay=5 trust-user-id=true prefetch-count=1000 ack-mode=on-confirm queue-name consumer-tag "
            "exchange-name queue-type max-hops ttl message-ttl",
            parameter("uri reconnect-delay trust-user-id prefetch-count ack-mode queue:queue-name consumer-tag exchange:exchange-name "
                      "queue-type max-hops expires:ttl message-ttl")),
    Command("federation delete_upstream", "DELETE parameters/federation-upstream/{vhost}/{name}", "name! idempotently?"),
    Command("federation list_all_upstreams", "GET parameters/federation-upstream", columns="name vhost value"),
    Command("federation list_all_links", "GET federation-links", columns="vhost upstream type status"),
]


def from_environment() -> Options:
    texts = {option: os.environ.get(f"RABBITMQADMIN_{variable}") for option, variable in VARIABLES.items()}
    return {option: TYPES.get(option, str)(text) for option, text in texts.items() if text}


def from_file(given: Options) -> Options:
    """The selected section of the configuration file. Unless one is named, the default file may be missing or be that of version 1."""
    file = Path(given.get("config", "~/.rabbitmqadmin.conf")).expanduser()
    node = given.get("node", "default")
    try:
        section = tomllib.loads(file.read_text())[node]
    except (OSError, KeyError, tomllib.TOMLDecodeError) as error:
        if given.keys() & {"config", "node"}:
            raise ValueError(f"cannot read the section {node} of {file}: {error}") from None
        return {}
    return {FILE_KEYS.get(key, key): value for key, value in section.items()}


def is_version_1(arguments: list[str]) -> bool:
    try:
        flags, words = getopt.gnu_getopt(arguments, V1_SHORT, V1_LONG)
    except getopt.GetoptError:
        return False
    if words and (words[0] not in V1_VERBS or " ".join(words[:2]) in V2_ONLY):
        return False
    if len(words) != 2 or words[0] not in ("list", "show"):
        return True
    # Both versions have these commands, but only version 2 reads its variables and TOML.
    names = {"-c": "config", "--config": "config", "-N": "node", "--node": "node"}
    try:
        return not (from_environment() or from_file({names[flag]: value for flag, value in flags if flag in names}))
    except ValueError:
        return True


def add_options(parser: argparse.ArgumentParser, notation: str) -> None:
    for option in notation.split():
        names, has_default, default = option.partition("=")
        flags = [f"-{name}" if len(name) == 1 else f"--{name}" for name in names.rstrip("!?").split("|")]
        if names.endswith("?"):
            parser.add_argument(*flags, action="store_true", default=argparse.SUPPRESS)
        else:
            parser.add_argument(*flags, required=names.endswith("!"), default=default if has_default else argparse.SUPPRESS,
                                type=TYPES.get(flags[0][2:].replace("-", "_"), str))


@dataclasses.dataclass(frozen=True)
class Invocation:
    """A parsed command line. `settings` are separate from the command's `options`, because both may have a user and a password."""

    command: Command
    options: Options
    settings: Options

    @staticmethod
    def parse(arguments: list[str]) -> "Invocation":
        commands = {name: command for command in COMMANDS for name in command.names.split(", ")}
        parser = argparse.ArgumentParser("rabbitmqadmin", description=__doc__, epilog="\n  ".join(["commands:", *sorted(commands)]),
                                         formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False)
        add_options(parser, f"{CONNECTION} {ANYWHERE}")
        parser.add_argument("command", nargs=argparse.REMAINDER)
        given = vars(parser.parse_args(arguments))
        words = given.pop("command")
        name = " ".join(words[:2])
        if name not in commands:
            parser.error(f"unsupported command '{name}'; --help lists the commands")
        parser = argparse.ArgumentParser(f"rabbitmqadmin {name}", allow_abbrev=False)
        add_options(parser, f"{commands[name].options} {ANYWHERE}")
        given = from_environment() | given
        settings = DEFAULTS | from_file(given) | given
        options = fields("vhost non_interactive")(settings) | vars(parser.parse_args(words[2:]))
        return Invocation(commands[name], options, settings)

    def send(self, request: str, body: Any = None, **further: str) -> Any:
        settings = self.settings
        is_secure = settings.get("use_tls") or settings.get("scheme") == "https"
        port = settings.get("port", 15671 if is_secure else 15672)
        base = urllib.parse.urlsplit(settings.get("base_uri", f"{'https' if is_secure else 'http'}://{settings['host']}:{port}"))
        values = self.options | further | {"exchange": self.options.get("exchange") or "amq.default"}
        method, path = request.format(**{name: urllib.parse.quote(os.fsencode(str(value)), safe="") for name, value in values.items()}).split()
        url = f"{base.scheme}://{base.netloc.rpartition('@')[2]}/{settings['path_prefix'].strip('/')}/{path}"
        login = urllib.parse.unquote(f"{base.username}:{base.password}") if base.password else f"{settings['username']}:{settings['password']}"
        headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}", "Content-Type": "application/json",
                   "User-Agent": "rabbitmqadmin"}
        # Engines may give every container a proxy, which does not lead to the container's own node.
        handlers = [urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=self.tls() if base.scheme == "https" else None)]
        prepared = urllib.request.Request(url, None if body is None else json.dumps(body).encode(), headers, method=method)
        with urllib.request.build_opener(*handlers).open(prepared, timeout=settings["timeout"]) as response:
            return json.loads(response.read() or "null")

    def tls(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.settings.get("tls_ca_cert_file"))
        if "tls_cert_file" in self.settings:
            context.load_cert_chain(self.settings["tls_cert_file"], self.settings.get("tls_key_file"))
        if self.settings.get("insecure"):
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        return context

    def unbind(self) -> None:
        """The API identifies a binding by a key that the broker derives."""
        identity = fields("routing_key arguments")
        found = [binding for binding in self.send(f"GET {BINDINGS}") if identity(binding) == identity(self.options)]
        if not found and not self.options.get("idempotently"):
            raise ValueError("no such binding")
        for binding in found:
            self.send(UNBIND.request, properties_key=binding["properties_key"])

    def print_table(self, rows: list[dict]) -> None:
        columns = self.options.get("columns", self.command.columns).replace(",", " ").split()
        lines = [] if self.options.get("non_interactive") else [columns]
        lines += [[cell if isinstance(cell, str) else json.dumps(cell) for cell in map(row.get, columns)] for row in rows]
        widths = [max(map(len, column)) for column in zip(*lines)]
        for line in lines:
            print("  ".join(map(str.ljust, line, widths)).rstrip())

    def run(self) -> None:
        if self.options.get("destination_type", "queue") not in ("queue", "exchange"):
            raise ValueError("expected queue or exchange as --destination-type")
        if self.command is UNBIND:
            self.unbind()
            return
        response = self.send(self.command.request, self.command.body(self.options))
        if self.command in EXPORTS:
            text = json.dumps(response, indent=2)
            if self.options["file"] == "-" or self.options.get("stdout"):
                print(text)
            else:
                Path(self.options["file"]).write_text(text)
        elif self.command.columns:
            self.print_table(response if isinstance(response, list) else [response])
        elif self.command.names.startswith("health_check") and not self.settings.get("quiet"):
            print("health check passed")


def main(arguments: list[str]) -> int:
    if is_version_1(arguments):
        script = Path(__file__).with_name("rabbitmqadmin-v1")
        os.execv(sys.executable, [sys.executable, script, *arguments])
    try:
        invocation = Invocation.parse(arguments)
        invocation.run()
    except urllib.error.HTTPError as error:
        if error.code == 404 and invocation.options.get("idempotently"):
            return os.EX_OK
        print(f"rabbitmqadmin: status {error.code}: {error.read().decode(errors='replace')}", file=sys.stderr)
        return os.EX_UNAVAILABLE if error.code == 503 else os.EX_DATAERR
    except (OSError, TypeError, ValueError) as error:
        print(f"rabbitmqadmin: {error}", file=sys.stderr)
        return os.EX_DATAERR
    return os.EX_OK


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
