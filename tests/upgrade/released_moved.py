"""Queues whose replicas were moved by an earlier release. Those releases delete such a replica when its node starts, so
an upgrade has to keep it, also while some nodes still run them. The stored data directories cannot change, so neither can
this content."""


from tests.support import amqp
from tests.support.cluster import PERSISTENT, WARREN, Cluster, Node, eventually, in_sync

# The nodes that each queue moves to, from node-1.
PLACES = {"moved-alone": ["node-3"], "moved-mirrored": ["node-2", "node-3"]}
# Every other message is large enough for a segment.
BODIES = [(b"%d" % number).ljust(100_000 * (number % 2)) for number in range(20)]


def place(node: Node, queue: str, nodes: list[str]) -> None:
    policy = {"pattern": f"^{queue}$", "priority": 20, "definition": {"ha-mode": "nodes", "ha-params": nodes}}
    node.put(f"/api/policies/%2F/{queue}", policy)


def await_places(node: Node) -> None:
    for queue, nodes in PLACES.items():
        is_in_sync = in_sync(node, queue, len(nodes))
        eventually(f"{queue} on {nodes}", lambda look=is_in_sync, nodes=nodes: sorted((look() or {}).get("in_sync", [])) == nodes)


def fill(cluster: Cluster) -> None:
    one = cluster.nodes[0]
    with one.channel(confirm=True) as channel:
        for queue, nodes in PLACES.items():
            place(one, queue, ["node-1"])
            channel.queue_declare(queue, durable=True)
            for body in BODIES:
                channel.basic_publish("", queue, body, PERSISTENT, mandatory=True)
            place(one, queue, nodes)
    await_places(one)


def drain(cluster: Cluster) -> None:
    """Expects all messages, and leaves the queues empty."""
    await_places(cluster.nodes[0])
    with cluster.nodes[0].channel() as channel:
        for queue in PLACES:
            got = [body for _, _, body in amqp.drain(channel, queue)]
            assert got == BODIES, f"{queue} has {len(got)} of {len(BODIES)} messages"


def upgrade(cluster: Cluster, program: str) -> None:
    """Upgrades node-3 first. All nodes then crash, so node-2 deletes its replica and is the first candidate to lead."""
    one, two, three = cluster.nodes
    fill(cluster)
    one.program = two.program = program

    def upgrade_node(node: Node) -> None:
        node.stop()
        node.program = WARREN
        cluster.run(node)
        await_places(node)

    upgrade_node(three)
    for node in (one, two, three):
        node.kill()
    for node in (two, three, one):
        cluster.run(node)
    await_places(three)
    upgrade_node(two)
    upgrade_node(one)
    drain(cluster)
    print("moved replicas survive the upgrade, and a crash of all nodes while two of them run the earlier release")
