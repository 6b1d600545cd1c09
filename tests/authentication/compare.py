"""Starts a broker from rabbitmq.conf and advanced.config, and compares the outcomes of logins and operations, and the
requests to the HTTP backend, with a recording of RabbitMQ 4.2.

Usage: compare.py            compares $WARREN with recording.json
       compare.py RABBITMQ   records with this rabbitmq-server
"""

import contextlib
import functools
import json
import os
import pathlib
import signal
import sys
import tempfile

import pika
from tests.authentication.client import Client
from tests.authentication.servers import GROUPS, PEOPLE, READER, Directory, Service, password
from tests.support import recordings
from tests.support.cluster import WARREN, eventually, free_port
from tests.support.processes import running

RECORDING = pathlib.Path(__file__).with_name("recording.json")
PLUGINS = "[rabbitmq_management,rabbitmq_auth_backend_ldap,rabbitmq_auth_backend_http,rabbitmq_auth_backend_cache]."
ALL = {"configure": ".*", "write": ".*", "read": ".*"}

QUERIES = """[{rabbitmq_auth_backend_ldap, [
  {vhost_access_query, {for, [
    {vhost, <<"shop">>, {in_group, "cn=${vhost}-users,GROUPS"}},
    {vhost, <<"nested">>, {in_group_nested, "cn=staff,GROUPS"}},
    {vhost, <<"open">>, {'not', {in_group, "cn=suspended,GROUPS", "member"}}},
    {vhost, <<"admins">>, {'or', [{exists, "cn=missing,GROUPS"}, {exists, "cn=${vhost},GROUPS"}]}},
    {vhost, <<"missing">>, {in_group, "cn=missing,GROUPS"}}]}},
  {resource_access_query, {for, [
    {permission, configure, {'or', [{in_group, "cn=admins,GROUPS"}, {match, {string, "${name}"}, "^${username}-"}]}},
    {permission, write, {for, [{resource, queue, {constant, true}},
                               {resource, exchange, {in_group, "cn=writers,GROUPS"}}]}},
    {permission, read, {'or', [{equals, "${resource}", "exchange"},
                               {equals, "${name}", {attribute, "${user_dn}", "description"}}]}}]}},
  {topic_access_query, {'and', [{equals, "${name}", "amq.topic"}, {match, "${routing_key}", "^${username}[.]"}]}},
  {tag_queries, [{administrator, {in_group, "cn=admins,GROUPS"}},
                 {monitoring, {match, {attribute, "${user_dn}", "description"}, {string, "^bill"}}},
                 {management, {in_group_nested, "cn=staff,GROUPS", "member", one_level}}]}]}].
""".replace("GROUPS", GROUPS)

OPERATIONS = {
    "declare reports": lambda channel: channel.queue_declare("reports", durable=True),
    "declare billing": lambda channel: channel.queue_declare("billing", durable=True),
    "declare bob-q": lambda channel: channel.queue_declare("bob-q", durable=True),
    "declare forbidden": lambda channel: channel.exchange_declare("forbidden"),
    "declare with dead letters": lambda channel: channel.queue_declare(
        "bob-dead", durable=True, arguments={"x-dead-letter-exchange": "amq.direct"}),
    "publish": lambda channel: channel.basic_publish("", "reports", b"x"),
    "publish as alice": lambda channel: channel.basic_publish(
        "", "reports", b"x", pika.BasicProperties(user_id="alice")),
    "publish bob.key": lambda channel: channel.basic_publish("amq.topic", "bob.key", b"x"),
    "publish forbidden key": lambda channel: channel.basic_publish("amq.topic", "forbidden", b"x"),
    "bind bob.#": lambda channel: channel.queue_bind("reports", "amq.topic", "bob.#"),
    "get billing": lambda channel: channel.basic_get("billing"),
    "consume reports": lambda channel: channel.basic_consume("reports", lambda *_: None),
    "purge reports": lambda channel: channel.queue_purge("reports"),
    "delete bob-q": lambda channel: channel.queue_delete("bob-q"),
}


@contextlib.contextmanager
def broker(rabbitmq: str | None, parent: pathlib.Path, name: str, conf: str, advanced: str = "[]."):
    """Runs a node, and yields a function that makes its clients."""
    work = parent / name
    work.mkdir()
    port = free_port()
    http = free_port()
    (work / "rabbitmq.conf").write_text(
        f"listeners.tcp.1 = 127.0.0.1:{port}\nmanagement.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {http}\n{conf}")
    (work / "advanced.config").write_text(advanced)
    (work / "plugins").write_text(PLUGINS)
    epmd = str(free_port())
    environment = {
        "PATH": os.environ["PATH"], "HOME": str(work), "LANG": "C.UTF-8", "RABBITMQ_NODENAME": "auth@localhost",
        "RABBITMQ_CONFIG_FILE": str(work / "rabbitmq.conf"), "RABBITMQ_CONF_ENV_FILE": "/dev/null",
        "RABBITMQ_ADVANCED_CONFIG_FILE": str(work / "advanced.config"), "RABBITMQ_LOGS": "-",
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(work / "plugins"), "RABBITMQ_MNESIA_BASE": str(work / "data"),
    }
    if rabbitmq:
        environment |= {
            "ERL_EPMD_PORT": epmd, "ERL_EPMD_ADDRESS": "127.0.0.1", "RABBITMQ_DIST_PORT": str(free_port()),
            "RABBITMQ_LOG_BASE": str(work),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
        }
        commands = [["epmd", "-port", epmd, "-address", "127.0.0.1"], [rabbitmq]]
    else:
        environment |= {f"WARREN_{part}__LISTEN": f"127.0.0.1:{free_port()}" for part in ("PEER", "MEMBERSHIP")}
        commands = [[WARREN, "server", "--rabbitmq"]]

    def client(user: str, secret: str | None = None) -> Client:
        return Client(port, f"http://127.0.0.1:{http}", user, secret)

    with contextlib.ExitStack() as stack:
        for command in commands:
            process = stack.enter_context(running(command, work / "log", environment, signal.SIGTERM))
        try:
            eventually("started", lambda: process.poll() is not None or client("guest").opens("/") == "ok", 180)
            yield client
        except Exception:
            print((work / "log").read_text()[-4000:])
            raise


def paths(service: Service) -> str:
    return "".join(f"auth_http.{name}_path = {service.url}/{name}\n" for name in ("user", "vhost", "resource", "topic"))


def whoami(client: Client):
    status, user = client.request("GET", "whoami")
    return [sorted(user["tags"]), user["is_internal_user"]] if status == 200 else status


def queries(start, directory: Directory, service: Service) -> dict:
    """LDAP with binds as the user, then the HTTP backend with GET, then the catalog."""
    conf = (f"auth_backends.1 = ldap\nauth_backends.2 = http\nauth_backends.3 = internal\n"
            f"auth_ldap.servers.1 = 127.0.0.1\nauth_ldap.port = {directory.port}\n"
            f"auth_ldap.user_dn_pattern = uid=${{username}},{PEOPLE}\nauth_ldap.group_lookup_base = {GROUPS}\n")
    conf += paths(service)
    facts = {}
    vhosts = ("shop", "nested", "open", "admins", "missing", "forbidden")
    with start("queries", conf, QUERIES) as client:
        for vhost in vhosts:
            client("guest").put(f"vhosts/{vhost}")
        for user in ("alice", "bob", "carol", "web", "nobody"):
            facts |= {f"{user} opens {vhost}": client(user).opens(vhost) for vhost in vhosts}
            facts[f"{user} whoami"] = whoami(client(user))
            facts |= {f"{user} with {secret!r}": client(user, secret).opens() for secret in ("wrong", "")}
        for user in ("alice", "bob", "web"):
            service.requests.clear()
            facts |= {f"{user}: {name}": client(user).attempt(run) for name, run in OPERATIONS.items()}
        facts["requests"] = requests(service)
        for user in ("bob", "web"):
            facts[f"{user} lists"] = sorted(vhost["name"] for vhost in client(user).request("GET", "vhosts")[1])
            for path in ("queues/shop/bob-http", "queues/shop/forbidden", "exchanges/shop/forbidden"):
                body = {"type": "direct"} if path.startswith("exchanges") else {"durable": True}
                facts[f"{user} puts {path}"] = client(user).request("PUT", path, body)[0]
    return facts


def pairs(start, directory: Directory, service: Service) -> dict:
    """A cached DN lookup that the catalog authorizes, catalog users that POST requests authorize, and the catalog."""
    conf = (f"auth_backends.1.authn = cache\nauth_backends.1.authz = internal\nauth_cache.cached_backend = ldap\n"
            f"auth_backends.2.authn = internal\nauth_backends.2.authz = http\nauth_backends.3 = internal\n"
            f"auth_ldap.servers.1 = 127.0.0.1\nauth_ldap.port = {directory.port}\n"
            f"auth_ldap.dn_lookup_attribute = mail\nauth_ldap.dn_lookup_base = {PEOPLE}\n"
            f"auth_ldap.user_dn_pattern = ${{username}}@example.com\nauth_ldap.dn_lookup_bind.user_dn = {READER}\n"
            f"auth_ldap.dn_lookup_bind.password = {password('reader')}\nauth_http.http_method = post\n"
            f'auth_ldap.queries.tags = [{{monitoring, {{in_group, "cn=admins,{GROUPS}"}}}}]\n')
    conf += paths(service)
    facts = {}
    with start("pairs", conf) as client:
        guest = client("guest")
        guest.put("vhosts/shop")
        guest.put("users/user0", {"password": "local", "tags": "management"})
        guest.put("permissions/shop/user0", ALL | {"configure": "^reports$"})
        guest.put("users/web", {"password": password("web"), "tags": "monitoring"})
        users = {"user0": client("user0", password("alice")), "user0 locally": client("user0", "local"),
                 "user1": client("user1", password("bob")), "wildcard": client("user0*", password("alice")),
                 "web": client("web")}
        for name, user in users.items():
            facts |= {f"{name} opens": user.opens(), f"{name} whoami": whoami(user)}
        for user in ("user0", "web"):
            service.requests.clear()
            for name in ("declare reports", "declare forbidden", "publish bob.key"):
                facts[f"{user}: {name}"] = users[user].attempt(OPERATIONS[name])
        facts["requests"] = requests(service)
    return facts


def requests(service: Service) -> list[str]:
    """The distinct requests. How often a broker repeats one depends on its caches."""
    return sorted({" ".join(f"{key}={value}" for key, value in request.items()) for request in service.requests})


def main() -> None:
    rabbitmq = sys.argv[1] if len(sys.argv) > 1 else None
    with tempfile.TemporaryDirectory(prefix="warren-auth-") as temporary:
        work = pathlib.Path(temporary)
        start = functools.partial(broker, rabbitmq, work)
        with Directory(work) as directory, Service() as service:
            facts = {setup.__name__: setup(start, directory, service) for setup in (queries, pairs)}
    if rabbitmq:
        RECORDING.write_text(json.dumps(facts, indent=1, ensure_ascii=False) + "\n")
        return
    recorded = json.loads(RECORDING.read_text())
    if differences := [f"{setup}: {it}" for setup in facts for it in recordings.compare(recorded[setup], facts[setup])]:
        sys.exit("\n".join(differences))
    print(f"{sum(map(len, facts.values()))} outcomes are the same as in RabbitMQ")


if __name__ == "__main__":
    main()
