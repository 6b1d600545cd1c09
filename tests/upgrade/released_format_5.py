"""State that storage format 5 has added. The stored data directories cannot change, so neither can this content."""

from tests.support import amqp
from tests.support.cluster import Cluster, eventually, in_sync

POLICY = {"consumer-disconnected-timeout": 3_600_000}
# Not in alphabetical order, nor in that of their privileges.
TAGS = ["policymaker", "administrator", "management"]
SHOVEL = {"src-uri": "amqp:///%2F", "src-queue": "shovelled", "dest-uri": "amqp:///%2F", "dest-queue": "copies",
          "src-consumer-args": {"x-stream-offset": "first"}}


def fill(cluster: Cluster) -> None:
    """Creates a paused queue with a policy, a user with several tags, and a shovel that has copied a stream."""
    one = cluster.nodes[0]
    one.put("/api/users/carol", {"password": "a secret", "tags": TAGS})
    one.put("/api/policies/%2F/patient", {"pattern": "^paused$", "priority": 20, "definition": POLICY})
    one.declare("paused", {"x-queue-type": "quorum"})
    one.publish("", "paused", [b"held"], confirm=True)
    one.put("/api/queues/%2F/paused/pause", {})
    one.declare("shovelled", {"x-queue-type": "stream"})
    one.declare("copies")
    one.publish("", "shovelled", [b"copied"], confirm=True)
    one.put("/api/parameters/shovel/%2F/copy", {"value": SHOVEL})
    eventually("copied", lambda: one.running_queue("copies")["ready"] == 1)
    for queue in "paused", "shovelled", "copies":
        eventually(f"{queue} in sync", in_sync(one, queue, 3))


def drain(cluster: Cluster) -> None:
    """Expects all of that, and deletes the queues."""
    one = cluster.nodes[0]
    for queue in "paused", "shovelled", "copies":
        eventually(f"{queue} in sync", in_sync(one, queue, 3))
    assert one.get("/api/users/carol")["tags"] == TAGS
    assert POLICY.items() <= one.get("/api/policies/%2F/patient")["definition"].items()
    assert "paused" in [queue["name"] for queue in one.get("/api/users/guest/queues")], "its creator is known"
    with one.channel() as channel:
        assert channel.basic_get("paused")[0] is None
        one.warren("queues", "resume", "paused")
        assert amqp.get(channel, "paused", auto_ack=True)[2] == b"held"
        one.publish("", "shovelled", [b"new"], confirm=True)
        copies = [amqp.get(channel, "copies", auto_ack=True)[2] for _ in range(2)]
        assert copies == [b"copied", b"new"], f"the shovel has lost its position: {copies}"
        assert one.status("DELETE", "/api/parameters/shovel/%2F/copy") == 204
        for queue in "paused", "shovelled", "copies":
            channel.queue_delete(queue)
