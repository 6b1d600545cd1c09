"""Asynchronous primary-backup replication, with deploy/async.toml.

The backup is frozen until it lags by `max-lag`. Both nodes are killed, and the backup restarts and takes over. The lost
confirmed messages must be within `max-lag`, match the cluster's report, and be salvageable from the former primary's
log. An alarm reports the missing backup meanwhile.

Then the primary is drained while its backup lags, which must lose nothing.

    lagging.py --messages 1500
"""

import argparse
import json
import os
import pathlib
import signal
import subprocess
import time
import tomllib

from tests.support import amqp
from tests.support.cluster import LONG_LEASE, WARREN, Cluster, eventually, freeze

QUEUE = "lagging"
POLICY = pathlib.Path(__file__).resolve().parents[2] / "deploy" / "async.toml"
# The primary must die before the frozen backup is found dead, which takes at least this many seconds.
DETECTION = 0.8
# Confirms count as held up after this many seconds.
STALL = 0.2
ATTEMPTS = 10
# Only max-lag may delay the confirms, even if the frozen backup led the catalog, and no node may be excluded as slow.
SETTINGS = (LONG_LEASE, "cluster.latency-tolerance=1s")


def stalls(publisher: amqp.PipelinedPublisher, before: int) -> int | None:
    """The number of confirms, if it exceeds `before` and is complete or has stopped growing."""
    confirmed = publisher.floor
    is_over = confirmed > before and (confirmed == publisher.sent or time.monotonic() - publisher.confirmed[confirmed] > STALL)
    return confirmed if is_over else None


def drain(node, count):
    with node.channel() as channel:
        return amqp.numbers(amqp.take(channel, QUEUE, count))


def trails(ask, backup):
    return lambda: backup in (ask.queue(QUEUE) or {}).get("trailing", {})


def running_with(ask, field):
    """For `eventually`: the queue's row, if it has this field. Counts and lags are missing while the leader does not respond."""
    return lambda: (row := ask.queue(QUEUE))["state"] == "running" and row.get(field) and row


def run(cluster, messages, max_lag, outages):
    """Appends to `outages` for how long the backup was frozen before the primary was killed."""
    primary, backup, third = cluster.nodes
    third.declare(QUEUE)
    eventually("a backup that trails", trails(third, backup.name))
    publisher = amqp.PipelinedPublisher(third, QUEUE)
    publisher.publish(messages)
    eventually("confirmed", lambda: len(publisher.confirmed) == messages)
    eventually("caught up", lambda: third.queue(QUEUE).get("trailing", {}).get(backup.name, {}).get("messages") == 0)

    frozen = None

    def freeze_backup():
        nonlocal frozen
        freeze(backup.pid)
        frozen = time.monotonic()

    # A busy machine may need longer to encode the messages than to find the backup dead.
    publisher.publish(messages, before_sending=freeze_backup)
    # The limit stalls the confirms before the backup is found dead.
    ahead = eventually("held up", lambda: stalls(publisher, messages)) - messages
    primary.kill()
    killed = time.monotonic()
    outages.append(killed - frozen)
    # If the backup resumed, it would catch up from its socket buffers.
    backup.kill()
    assert 0 < ahead <= max_lag, f"{ahead} confirmed although the backup is frozen"
    before = set(publisher.confirmed)
    cluster.run(backup)

    def has_taken_over():
        """The third node may still be forwarding confirms of the former primary."""
        confirmed = set(publisher.confirmed)
        if third.queue(QUEUE)["leader"] == backup.name:
            return True
        before.update(confirmed)
        return False

    eventually("led by the backup", has_taken_over)
    eventually("confirmed by the backup", lambda: len(publisher.confirmed) == 2 * messages)
    gap = min(at for at in publisher.confirmed.values() if at > killed) - killed
    row = eventually("reported as an unclean takeover", running_with(third, "unclean"))
    publisher.stop()
    got = drain(third, row["ready"])
    assert len(got) == len(set(got)), "delivered twice"
    lost = sorted(set(range(1, 2 * messages + 1)) - set(got))
    assert set(lost) <= before, "lost although it was not confirmed by the former primary"
    assert len(lost) <= max_lag, f"{len(lost)} are lost"
    # Offsets are publish order here, from 0.
    kept = row["unclean"]["kept_below"]
    assert lost and lost == list(range(kept + 1, kept + 1 + len(lost))), (kept, lost)
    assert row["unclean"]["at_most"][0] == max_lag, row["unclean"]

    alarm = f"{backup.name}: max-lag: 1 queue, '{QUEUE}' without a backup"
    eventually("alarmed about the missing backup", lambda: third.get("/health")["alarms"] == [alarm])
    cluster.run(primary)
    eventually("the former primary a backup", trails(third, primary.name))
    eventually("no alarm", lambda: third.get("/health")["alarms"] == [])
    files = list((primary.directory / "data" / "aside").glob("*.log")) or list(primary.directory.rglob("aside/*.log"))
    salvaged = set()
    for file in files:
        lines = subprocess.run([WARREN, "salvage", file], check=True, stdout=subprocess.PIPE).stdout.splitlines()
        salvaged |= {int(json.loads(line)["body"]) for line in lines}
    assert set(lost) <= salvaged, (lost, salvaged)
    print(f"backup frozen for {killed - frozen:.1f} s: {ahead} confirmed beyond it (max-lag {max_lag}), "
          f"{len(lost)} lost, all of them reported and salvaged; {gap:.2f} s without a confirm")


def drained(cluster, messages, max_lag):
    """The queue is empty; it moves to a backup that trails, under load."""
    third = cluster.nodes[2]
    row = eventually("a backup that trails", running_with(third, "trailing"))
    primary = cluster.named(row["leader"])
    backup = cluster.named(*row["trailing"])
    publisher = amqp.PipelinedPublisher(third, QUEUE)
    process = backup.pid
    behind = 0
    for _ in range(ATTEMPTS):
        publisher.publish(max_lag // 2, before_sending=lambda: freeze(process))
        behind += max_lag // 2
        eventually("confirmed without the backup", lambda: publisher.floor == behind)
        if lag := third.queue(QUEUE).get("trailing", {}).get(backup.name):
            break
        # It was found dead first.
        os.kill(process, signal.SIGCONT)
        eventually("a backup that trails again", trails(third, backup.name))
    else:
        raise AssertionError(f"the primary did not report the frozen backup's lag in {ATTEMPTS} attempts")
    lacks = lag["messages"]
    assert lacks > 0, "the backup has everything although it is frozen"
    drain_it = [WARREN, "node", "drain", primary.name, "--node", third.http]
    with subprocess.Popen(drain_it, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
        eventually("about to move", lambda: next(
            node for node in third.get("/api/nodes")["nodes"] if node["name"] == primary.name)["drained"])
        publisher.publish(messages)
        os.kill(process, signal.SIGCONT)
    # The first one gives up if the backup was frozen for too long to count.
    eventually("drained", lambda: subprocess.run(drain_it, check=False, capture_output=True).returncode == 0)
    publisher.publish(messages)
    total = behind + 2 * messages
    eventually("confirmed", lambda: len(publisher.confirmed) == total)
    publisher.stop()
    now = third.running_queue(QUEUE)
    assert now["leader"] == backup.name, now
    assert now.get("unclean") == row.get("unclean"), "a planned move was reported as unclean"
    got = drain(third, total)
    assert got == list(range(1, total + 1)), f"{total - len(set(got))} of {total} lost, or out of order"
    third.warren("node", "undrain", primary.name)
    print(f"{primary.name} drained while {backup.name} lacked {lacks} messages: all {total} there, once and in order")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--messages", type=int, default=1500)
    given = parser.parse_args()
    policy = tomllib.loads(POLICY.read_text())["policy"][0]["primary-backup"]
    for attempts_left in reversed(range(ATTEMPTS)):
        with Cluster(*SETTINGS) as cluster:
            cluster.nodes[0].warren("policy", "apply", POLICY)
            outages = []
            try:
                run(cluster, given.messages, policy["max-lag"]["messages"], outages)
            except (AssertionError, TimeoutError) as error:
                if not (attempts_left and outages and outages[0] > DETECTION):
                    raise
                print(f"repeating, because the backup may have been found dead within {outages[0]:.1f} s: {error!r}")
                continue
            drained(cluster, given.messages, policy["max-lag"]["messages"])
            return


if __name__ == "__main__":
    main()
