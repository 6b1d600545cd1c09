"""Two clusters with a connection that can be cut, and the policies of each mode for them."""

import collections
import json

import pika
from tests.remote.sites import Relay
from tests.stomp.harness import StompCluster
from tests.support import amqp
from tests.support.cluster import Cluster, confirming, eventually

PERSISTENT = {"delivery_mode": 2}
LISTENERS = [f'{protocol}.listen="127.0.0.1:0"' for protocol in ("stream", "kafka", "mqtt")]
LOCAL_MODES = ("mirror", "primary-backup")
MODES = (*LOCAL_MODES, "shovel", "federation", "multi-active")


class Site(StompCluster):
    def __init__(self, name, nodes=1):
        super().__init__(f'cluster.name="{name}"', *LISTENERS, nodes=nodes)
        self.name = name
        self.node = self.nodes[-1]
        self.relay = Relay(self.node)
        self.uri = f"amqp://guest:guest@127.0.0.1:{self.relay.port}"
        self.connection = None

    def __exit__(self, *failure):
        self.relay.close()
        super().__exit__(*failure)

    def channel(self):
        if self.connection is None or not self.connection.is_open:
            self.connection = self.node.connect(heartbeat=0)
        return confirming(self.connection)

    def command(self, *words):
        return self.node.attempt(*words)

    def try_apply(self, policies):
        (self.data / "policy.toml").write_text("\n".join(policies) or policy("unused", "^$", 'mode = "mirror"'))
        return self.command("policy", "apply", self.data / "policy.toml")

    def apply(self, policies):
        done = self.try_apply(policies)
        assert done.returncode == 0, done.stderr

    def set_parameter(self, component, name, value):
        self.node.warren("parameters", "set", component, name, json.dumps(value))

    def links(self):
        """The rows of all links, by name."""
        shovels = json.loads(self.command("shovel", "status", "--json").stdout)
        federated = json.loads(self.command("federation", "status", "--json").stdout)
        inbound = [link for site in self.node.get("/api/sites")["sites"] for link in site["inbound"]]
        return {link["name"]: link for link in shovels + federated + inbound}

    def await_links(self, names, states=("running", "idle")):
        def look():
            links = self.links()
            return all(links.get(name, {}).get("state") in states for name in names)

        eventually(f"links at {self.name}", look)

    def publish(self, exchange, key, bodies, **properties):
        with self.channel() as channel:
            for body in bodies:
                channel.basic_publish(exchange, key, body, pika.BasicProperties(**PERSISTENT | properties))

    def ready(self, queue):
        with self.channel() as channel:
            return amqp.ready(channel, queue)


class Inboxes:
    """Consumes and acknowledges the messages of many queues."""

    def __init__(self, site, queues):
        self.site = site
        self.bodies = collections.defaultdict(list)
        self.properties = {}
        self.channel = site.channel()
        self.channel.basic_qos(prefetch_count=20)
        for queue in queues:
            arguments = {"x-stream-offset": "first"} if (site.node.queue(queue) or {}).get("type") == "stream" else {}
            self.channel.basic_consume(queue, lambda *delivery, queue=queue: self.take(queue, *delivery), arguments=arguments)

    def take(self, queue, channel, method, properties, body):
        self.bodies[queue].append(body.decode())
        self.properties[body.decode()] = properties
        channel.basic_ack(method.delivery_tag)

    def poll(self):
        self.site.connection.process_data_events(0.05)


def receive(expected, *inboxes):
    """Waits for the bodies that are expected per queue, and returns all that the inboxes have."""

    def received():
        for inbox in inboxes:
            inbox.poll()
        return {queue: [body for inbox in inboxes for body in inbox.bodies[queue]] for queue in expected}

    def missing():
        return {queue: len(lacking) for queue, got in received().items() if (lacking := set(expected[queue]) - set(got))}

    try:
        eventually("all messages", lambda: not missing())
    except (AssertionError, TimeoutError) as error:
        raise AssertionError(f"missing messages: {missing()}") from error
    return received()


def policy(name, pattern, settings, apply_to="queues", priority=0):
    return f"[[policy]]\nname = '{name}'\npattern = '{pattern}'\napply-to = '{apply_to}'\npriority = {priority}\n{settings}\n"


def settings_of(mode, scope, berlin, paris):
    """The settings of a mode at Berlin, where messages are published, and at Paris. `None` stands for no policy."""
    sites = ", ".join(f"{{ name = '{site.name}', uri = '{site.uri}' }}" for site in (berlin, paris) if site)
    shared = f"mode = 'multi-active'\nmulti-active = {{ scope = '{scope}', prefetch = 5, sites = [{sites}] }}"
    return {
        "mirror": ("mode = 'mirror'\nmirror = { replicas = ['node-1', 'node-2'], min-in-sync = 1, leaders = 'first' }", None),
        "primary-backup": ("mode = 'primary-backup'\nprimary-backup = { nodes = ['node-1', 'node-2'], clients = 'any' }", None),
        "shovel": (f"mode = 'remote'\nremote = {{ shovel = {{ dest-uri = '{paris and paris.uri}' }} }}", None),
        "federation": (None, "mode = 'remote'\nremote = { federation-upstream = 'berlin' }"),
        "multi-active": (shared, shared),
    }[mode]


def connect(test, berlin_nodes=1):
    """Starts both sites for a test or, with a class, for all of its tests."""
    enter = test.enterClassContext if isinstance(test, type) else test.enterContext
    berlin = enter(Site("berlin", berlin_nodes))
    paris = enter(Site("paris"))
    paris.set_parameter("federation-upstream", "berlin", {"uri": berlin.uri, "reconnect-delay": 0.2, "prefetch-count": 5})
    return berlin, paris


def cut(*sites: Cluster):
    """Cuts at least one connection. After a change of policy, a link may be about to reconnect."""

    def attempt() -> int:
        heal(*sites)
        return sum(site.relay.cut() for site in sites)

    eventually("cutting a link", attempt)


def heal(*sites: Cluster):
    for site in sites:
        site.relay.heal()
