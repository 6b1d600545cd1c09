"""A standby site: it follows, takes over as planned and by force, and gives back."""

import json
import pathlib
import subprocess
import tempfile
import threading
import time
import unittest

import pika
from tests.support import amqp
from tests.support.certificates import Authority
from tests.support.cluster import (
    CONNECTION_ERRORS,
    PERSISTENT,
    TIMEOUT,
    WARREN,
    Cluster,
    NotYet,
    await_count,
    confirming,
    eventually,
    in_background,
    retry_with_longer_timers,
)


def command(site, *words):
    return site.nodes[0].attempt(*words)


def standby(site, *words):
    done = command(site, "standby", *words)
    assert done.returncode == 0, done
    return done.stdout


def follow(site, active, *more):
    standby(site, "follow", *(node.http for node in active.nodes), *more)


def view(site):
    return site.nodes[0].get("/api/standby")


def channel_at(site, **more):
    return confirming(site.nodes[0].connect(**more))


def send(channel, queue, numbers, properties=PERSISTENT, padding=0):
    for number in numbers:
        channel.basic_publish("", queue, b"%d" % number + b" " * padding, properties, mandatory=True)


def empty(channel, queue):
    return amqp.numbers(amqp.drain(channel, queue))


def lengths(site):
    return {row["name"].split(":")[-1]: row["ready"] + row["unacked"] for row in site.nodes[0].get("/api/queues")}


def await_lengths(site, **counts):
    """Waits until a site has exactly these queues, with these numbers of messages."""

    def look():
        if (found := lengths(site)) != counts:
            raise NotYet(found, view(site))
        return True

    eventually(f"with {counts}", look)


def filled(site, queue, numbers):
    """Declares a queue, sends these numbers to it, and returns the channel."""
    channel = channel_at(site)
    channel.queue_declare(queue, durable=True)
    send(channel, queue, numbers)
    return channel


class Standby(unittest.TestCase):
    def sites(self, nodes):
        return [self.enterContext(Cluster(nodes=nodes, name=name)) for name in ("berlin", "paris")]

    def behind_by(self, messages):
        """Two sites and a channel at the first. The second has no memory for copies."""
        berlin = self.enterContext(Cluster(nodes=1, name="berlin"))
        paris = self.enterContext(Cluster('alarms.memory-high-watermark="1MiB"', nodes=1, name="paris"))
        eventually("short of memory", lambda: "memory" in command(paris, "status").stdout)
        channel = filled(berlin, "orders", range(messages))
        follow(paris, berlin)
        return berlin, paris, channel

    def assert_rejects_clients(self, site):
        with self.assertRaisesRegex(CONNECTION_ERRORS, "this site is a standby"):
            channel_at(site)
        with self.assertRaisesRegex(OSError, "503"):
            site.nodes[0].get("/health/primary?vhost=%2F")

    def test_a_planned_takeover_preserves_all_state(self):
        berlin, paris = self.sites(3)
        for words in ("vhost add shop", "user add alice secret", "user add bob secret", "permissions set alice --vhost shop"):
            berlin.nodes[0].warren(*words.split())
        channel = channel_at(berlin)
        for name, arguments in {"orders": {}, "large": {}, "gone": {}, "again": {}, "urgent": {"x-max-priority": 5},
                                "events": {"x-queue-type": "stream"}}.items():
            channel.queue_declare(name, durable=True, arguments=arguments)
            send(channel, name, range(20), padding=600_000 * (name == "large"))
        send(channel, "urgent", [99], pika.BasicProperties(priority=4))
        channel.queue_bind("orders", "amq.topic", "order.#")
        tags = [channel.basic_get("orders")[0].delivery_tag for _ in range(10)]
        for number in (0, 3, 4):
            channel.basic_ack(tags[number])
        follow(paris, berlin)
        await_lengths(paris, orders=17, large=20, gone=20, again=20, urgent=21, events=20)
        self.assert_rejects_clients(paris)
        self.assertIn("do this at the active site", command(paris, "queues", "purge", "orders").stderr)
        (file := paris.data / "own.toml").write_text('[[policy]]\nname = "own"\npattern = "^none$"\nmode = "mirror"')
        self.assertIn("do this at the active site", command(paris, "policy", "apply", str(file)).stderr)
        self.assertNotIn("standby", json.dumps(paris.nodes[0].get("/api/definitions")), "it has a password")

        channel.basic_ack(tags[7])
        channel.queue_delete("gone")
        channel.queue_delete("again")
        channel.queue_declare("again", durable=True)
        send(channel, "again", range(100, 120))
        berlin.nodes[0].warren("user", "delete", "bob")
        standby(paris, "take-over")

        self.assert_rejects_clients(berlin)
        channel = channel_at(paris)
        channel.basic_publish("amq.topic", "order.new", b"20", PERSISTENT, mandatory=True)
        method, _, body = channel.basic_get("orders", auto_ack=True)
        self.assertEqual((body, method.redelivered), (b"1", True))
        self.assertEqual(empty(channel, "orders"), [2, 5, 6, *range(8, 21)])
        self.assertEqual(empty(channel, "large"), [*range(20)])
        self.assertEqual(empty(channel, "again"), [*range(100, 120)])
        self.assertEqual(empty(channel, "urgent"), [99, *range(20)])
        channel.basic_qos(prefetch_count=1)
        self.assertEqual(next(channel.consume("events", arguments={"x-stream-offset": 12}))[2], b"12")
        channel.close()
        self.assertEqual([user["name"] for user in paris.nodes[0].get("/api/users")], ["alice", "guest"])
        channel_at(paris, virtual_host="shop", credentials=pika.PlainCredentials("alice", "secret"))
        await_lengths(berlin, orders=0, large=0, again=0, urgent=0, events=20)

    def test_nothing_is_lost_while_nodes_die_and_sites_switch_under_load(self):
        berlin, paris = self.sites(3)
        queues = ["a", "b", "c"]
        for name, node in zip(queues, berlin.nodes, strict=True):
            node.declare(name)
        follow(paris, berlin)
        confirmed = []
        consumed = []
        done = threading.Event()
        gaps = []
        errors = {}

        def work():
            number = 0
            last = time.monotonic()
            while not done.wait(0.02):
                for site in (berlin, paris):
                    try:
                        channel = channel_at(site)
                        while not done.is_set():
                            number += 1
                            send(channel, queues[number % 3], [number])
                            confirmed.append(number)
                            gaps.append(time.monotonic() - last)
                            last = time.monotonic()
                            if number % 2:
                                method, _, body = channel.basic_get(queues[number % 3])
                                assert method, f"the queue is empty after the confirm of {number}"
                                consumed.append(int(body))
                                channel.basic_ack(method.delivery_tag)
                        channel.close()
                    except CONNECTION_ERRORS as error:
                        errors["berlin" if site is berlin else "paris"] = f"{error!r} after {number} publishes"

        def count():
            if worker.done():
                worker.result()
            return len(confirmed)

        def await_progress():
            with berlin.described_on_failure(), paris.described_on_failure():
                try:
                    await_count("confirmed", count, count() + 500)
                except TimeoutError as error:
                    error.add_note(f"The client's last errors: {errors}")
                    raise

        worker = in_background(work)
        self.addCleanup(done.set)
        for site in (berlin, paris):
            await_progress()
            site.nodes[1].kill()
            await_progress()
            site.up()
        gaps.clear()
        standby(paris, "take-over")
        await_progress()
        eventually("following", lambda: view(berlin)["role"] == "standby")
        standby(paris, "give-back")
        await_progress()
        done.set()
        worker.result(TIMEOUT)
        channel = channel_at(berlin)
        consumed += [number for queue in queues for number in empty(channel, queue)]
        twice = len(consumed) - len(set(consumed))
        self.assertEqual(set(confirmed) - set(consumed), set())
        self.assertLessEqual(twice, 2, "at each switch one acknowledgement may come too late")
        print(f"{len(confirmed)} confirmed, none lost, {twice} twice, at most {max(gaps):.1f} s without a confirm")

    def test_a_forced_takeover_lacks_the_lag_until_the_other_site_is_back(self):
        berlin, paris = self.sites(3)
        channel = filled(berlin, "orders", range(100))
        follow(paris, berlin)
        await_lengths(paris, orders=100)
        channel.basic_ack([channel.basic_get("orders") for _ in range(30)][-1][0].delivery_tag, multiple=True)
        await_lengths(paris, orders=70)
        paris.kill_all()
        channel.basic_ack([channel.basic_get("orders") for _ in range(5)][-1][0].delivery_tag, multiple=True)
        send(channel, "orders", range(100, 110))
        channel.queue_declare("new", durable=True)
        send(channel, "new", range(3))
        berlin.kill_all()
        paris.up()
        self.assertIn("Nothing has changed", command(paris, "standby", "take-over").stderr)
        self.assertEqual(command(paris, "standby", "status").returncode, 1)
        standby(paris, "take-over", "--force")
        channel = channel_at(paris)
        self.assertEqual(empty(channel, "orders"), [*range(30, 100)], "five come again, ten are missing")
        send(channel, "orders", range(200, 205))

        berlin.up()
        await_lengths(paris, orders=15, new=3)
        self.assert_rejects_clients(berlin)
        standby(paris, "give-back")
        channel = channel_at(berlin)
        self.assertEqual(empty(channel, "orders"), [*range(200, 205), *range(100, 110)])
        self.assertEqual(empty(channel, "new"), [0, 1, 2])

    def test_a_failed_transfer_is_reported_and_loses_nothing(self):
        berlin, paris = self.sites(1)
        channel = filled(berlin, "orders", range(2))
        follow(paris, berlin)
        await_lengths(paris, orders=2)
        paris.kill_all()
        channel.queue_declare("new", durable=True)
        send(channel, "new", range(3))
        berlin.kill_all()
        paris.up()
        standby(paris, "take-over", "--force")
        paris.nodes[0].put("/api/vhost-limits/%2F/max-queues", {"value": 1})

        berlin.up()
        reported = "queue 'new' in vhost '/' cannot be handed over"
        eventually("reported", lambda: reported in command(berlin, "standby", "status").stdout, interval=0.2)
        self.assertEqual(lengths(berlin)["new"], 3)
        paris.nodes[0].put("/api/vhost-limits/%2F/max-queues", {"value": 2})
        await_lengths(paris, orders=2, new=3)
        await_lengths(berlin, orders=2, new=3)

    def orphaned_standby(self, delay):
        """A standby whose active site has died with two messages that are due after `delay` ms. `None` if it died too late."""
        berlin, paris = self.sites(1)
        follow(paris, berlin)
        channel = channel_at(berlin)
        channel.queue_declare("due", durable=True)
        channel.queue_declare("audit", durable=True)
        channel.queue_bind("audit", "amq.rabbitmq.event", "audit.refused")
        dies = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "due"}
        channel.queue_declare("short", durable=True, arguments=dies)
        channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
        channel.queue_bind("due", "later")
        await_lengths(paris, due=0, audit=0, short=0, later=0)
        due = time.monotonic() + delay / 1000
        send(channel, "short", [1], pika.BasicProperties(expiration=str(delay)))
        channel.basic_publish("later", "", b"2", pika.BasicProperties(headers={"x-delay": delay}))
        eventually("copied", lambda: time.monotonic() > due or lengths(paris) == {"due": 0, "audit": 0, "short": 1, "later": 1}, 2 * TIMEOUT)
        berlin.kill_all()
        return paris if time.monotonic() < due else None

    def test_a_standby_acts_on_no_message_until_it_takes_over(self):
        for delay in (4000, 16_000, 64_000):
            if paris := self.orphaned_standby(delay):
                break
        else:
            self.fail("the messages were not copied before they were due")
        # The event of this refusal must not get into a copy.
        self.assertEqual(command(paris, "standby", "give-back").returncode, 1)
        eventually("both overdue", lambda: view(paris)["lag"]["age"] > delay + 1000, 2 * TIMEOUT)
        await_lengths(paris, due=0, audit=0, short=1, later=1)
        standby(paris, "detach")
        await_lengths(paris, due=2, audit=0, short=0, later=0)

    def test_the_lag_is_reported_in_messages(self):
        _, paris, _ = self.behind_by(42)
        eventually("compared", lambda: view(paris)["lag"]["messages"])
        self.assertIn("42 messages and 0 acknowledgements behind", standby(paris, "status"))
        self.assertIn("warren_standby_lag_messages 42\n", paris.nodes[0].text("/metrics"))

    def test_sites_follow_each_other_over_tls(self):
        authority = Authority(pathlib.Path(self.enterContext(tempfile.TemporaryDirectory())))
        certificate, key = authority.sign("node", "/CN=node")
        settings = (f"http.certificate={certificate}", f"http.key={key}")
        berlin, paris = (self.enterContext(Cluster(*settings, nodes=1, name=name)) for name in ("berlin", "paris"))
        filled(berlin, "orders", [0])
        address = berlin.nodes[0].http.replace("http:", "https:")
        self.assertIn("certificate", command(paris, "standby", "follow", address).stderr)
        standby(paris, "follow", address, "--their-authorities", authority.certificate)
        standby(paris, "take-over")
        send(channel_at(paris), "orders", [1])
        eventually("following", lambda: view(berlin)["role"] == "standby")
        standby(paris, "give-back")
        self.assertEqual(empty(channel_at(berlin), "orders"), [0, 1])

    def test_no_mistake_empties_a_site(self):
        berlin, paris = self.sites(1)
        for site, queue in ((berlin, "orders"), (paris, "own")):
            filled(site, queue, range(3))
        self.assertIn("belongs to this site", command(paris, "standby", "follow", paris.nodes[0].http).stderr)
        self.assertIn("--discard", command(paris, "standby", "follow", berlin.nodes[0].http).stderr)
        follow(paris, berlin, "--discard")
        await_lengths(paris, orders=3)
        self.assertIn("is not active", command(berlin, "standby", "follow", paris.nodes[0].http, "--discard").stderr)
        berlin.kill_all()
        (berlin.nodes[0].directory / "data").rename(berlin.nodes[0].directory / "lost")
        berlin.up()
        eventually("reported as another cluster", lambda: "another cluster answers" in str(view(paris)["problems"]))
        standby(paris, "take-over", "--force")
        follow(berlin, paris)
        standby(paris, "give-back")
        self.assertEqual(empty(channel_at(berlin), "orders"), [0, 1, 2])

    def test_links_and_delays_wait_for_the_takeover_and_own_policies_stay(self):
        retry_with_longer_timers(lambda pace: self.copy_a_delay_and_a_link(age=2 * pace))

    def copy_a_delay_and_a_link(self, age):
        """The delayed message is copied `age` seconds after it was published. Its due time shifts by the transfer time."""
        berlin, paris = self.sites(1)
        for site, name in ((berlin, "theirs"), (paris, "ours")):
            file = site.data / "own.toml"
            file.write_text(f'[[policy]]\nname = "{name}"\npattern = "^none$"\nmode = "mirror"')
            site.nodes[0].warren("policy", "apply", str(file))
        channel = channel_at(berlin)
        for name in ("due", "moved"):
            channel.queue_declare(name, durable=True)
        channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
        channel.queue_bind("due", "later")
        berlin.nodes[0].warren("shovel", "add", "on", "--src-queue", "due", "--dest-queue", "moved")
        channel.basic_publish("later", "", b"1", pika.BasicProperties(message_id="1", headers={"x-delay": 3_600_000}))

        def due_times(site):
            return eventually("listed", lambda: [it["due"] for it in site.nodes[0].get("/api/exchanges/%2F/later/scheduled")["messages"]])

        (due,) = due_times(berlin)
        time.sleep(age)
        follow(paris, berlin, "--own-policies")
        paris.nodes[0].warren("policy", "apply", str(file))
        await_lengths(paris, due=0, moved=0, later=1)
        self.assertEqual([row["name"] for row in paris.nodes[0].get("/api/policies/%2F")], ["ours"])
        self.assertEqual([site.nodes[0].queue("due")["consumers"] for site in (berlin, paris)], [1, 0])
        standby(paris, "detach")
        self.assertTrue(-100 < due_times(paris)[0] - due < 1000 * age, "neither early, nor counted from the copy")
        channel_at(paris).basic_publish("later", "", b"", pika.BasicProperties(message_id="1", headers={"x-scheduled": "move", "x-delay": 1}))
        await_lengths(paris, due=0, moved=1, later=0)

    def test_a_changed_number_of_replicas_is_replicated_and_restored(self):
        berlin, paris = self.sites(2)
        node = berlin.nodes[0]
        arguments = {"orders": {"x-quorum-initial-group-size": 1}, "audit": {}}

        def declare(name):
            node.declare(name, {"x-queue-type": "quorum", **arguments[name]})

        def has_replicas(site, **counts):
            def look():
                found = {row["name"]: len({row["leader"], *row["mirrors"]}) for row in site.nodes[0].get("/api/queues")}
                if found != counts:
                    raise NotYet(found)
                return True

            eventually(f"with the replicas {counts}", look)

        for name in arguments:
            declare(name)
            node.publish("", name, [b"1"], confirm=True)
        follow(paris, berlin)
        has_replicas(paris, orders=1, audit=2)
        for other in berlin.nodes:
            node.put("/api/queues/%2F/orders/actions", {"action": "add_replica", "node": other.name}, "POST")
        node.put("/api/queues/%2F/audit/actions", {"action": "delete_replica", "node": node.name}, "POST")
        has_replicas(paris, orders=2, audit=1)
        await_lengths(paris, orders=1, audit=1)

        node.warren("backup", str(berlin.data / "backup"))
        with node.channel() as channel:
            channel.queue_delete("orders")
            channel.queue_delete("audit")
        declare("audit")
        has_replicas(paris, audit=2)
        node.warren("restore", str(berlin.data / "backup"))
        # The queue that exists keeps its replicas.
        for site in berlin, paris:
            has_replicas(site, orders=2, audit=2)
        declare("orders")
        standby(paris, "take-over")

    def test_a_site_that_stays_stepped_down_is_not_healthy(self):
        berlin, paris, _ = self.behind_by(3)
        with subprocess.Popen([WARREN, "standby", "take-over", "--node", paris.nodes[0].http], stderr=subprocess.DEVNULL):
            eventually("stepped down", lambda: view(berlin)["role"] == "stepped-down")
            paris.kill_all()
        eventually("reported", lambda: "has an alarm: stepped-down" in command(berlin, "status", "--strict").stdout)
        standby(berlin, "take-over", "--force")
        eventually("healthy", lambda: command(berlin, "status", "--strict").returncode == 0)

    def test_the_active_site_resumes_if_the_standby_cannot_catch_up(self):
        berlin, paris, channel = self.behind_by(3)
        self.assertEqual(command(paris, "standby", "take-over").returncode, 1)
        with self.assertRaises(CONNECTION_ERRORS):
            channel.basic_qos()
        self.assert_rejects_clients(paris)
        self.assertEqual(empty(channel_at(berlin), "orders"), [0, 1, 2])
