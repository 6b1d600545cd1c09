"""Draws a plan from a seed."""

import dataclasses
import math
from random import Random

from tests.generated import settings
from tests.generated.oracle.rules import Rules
from tests.generated.plan import Consumer, Machines, Plan, Publisher, Queue, Route, Shovel, Step, Table

# These kinds of route deliver to every bound queue.
FAN_OUTS = ("direct", "fanout", "topic", "headers", "x-recent-history", "x-delayed-message", "amq.topic", "alternate",
            "alternate-policy", "alternate-definition", "chain")
# These choose one queue, so they get only one.
SINGLE_ROUTES = ("default", "x-consistent-hash", "x-modulus-hash", "x-random")
LIFETIMES = ["durable"] * 7 + ["transient", "exclusive", "exclusive", "auto-delete", "auto-delete", "mqtt-session", "mqtt-shared"]
PUBLISHER_STYLES = {
    "amqp091": ["confirm", "confirm", "transaction", "resend"],
    "amqp10": ["confirm"],
    "stomp": ["confirm", "confirm", "transaction"],
    "mqtt3": ["qos1", "qos2"],
    # Paho does not report the reason code of a PUBREC, so the outcome of QoS 2 would be unknown.
    "mqtt5": ["qos1"],
    "kafka": ["confirm", "transaction"],
    "stream": ["confirm"],
}
ALL_ATTRIBUTES = ["colour", "group", "key", "priority", "ttl_ms"]
ATTRIBUTES = {"amqp091": ALL_ATTRIBUTES, "amqp10": ALL_ATTRIBUTES, "stomp": ALL_ATTRIBUTES, "stream": ["colour", "key"],
              "mqtt3": [], "mqtt5": ["colour", "group", "key"], "kafka": ["colour", "group"]}
VERDICTS = {"amqp091": ["reject", "fail", "nack"], "amqp10": ["reject", "fail", "release"], "stomp": ["reject", "nack"]}
FAULTS = ("kill", "kill", "stop", "freeze", "freeze", "kill majority", "kill all", "disk alarm")
# These faults need the simulator. Each but a cut link applies to one node, and some have a size in milliseconds.
IMPAIRMENTS = {"isolate": [0], "cut link": [0], "drop sent": [0], "drop received": [0], "slow network": [20, 200, 1500],
               "slow disk": [50, 600, 5000], "starve": [100, 500, 1600]}
# The errors of one node's clock and of all clocks, in milliseconds. Deadlines can be late by the latter, so it is small.
CLOCK_FAULTS = {"wrong clock": [-86_400_000, -20_000, 20_000, 86_400_000, 86_400_000], "wrong clocks": [15_000, 25_000]}
# These actions are undone afterwards.
ENCLOSING = (*FAULTS, "queues pause", "node drain")
COMMANDS = ("queues purge", "queues move", "queues redrive", "queues delete-messages", "queues rebalance", "queues verify",
            "policy apply", "policy apply", "policy delete", "policy primary", "disconnect", "shovel delete", "declare", "declare",
            "invalid policies", "store offsets")
# The check of the reports after a step costs more than a command.
QUEUES_PER_COMMAND = {"queues move": 5, "queues redrive": 5, "policy apply": 3, "policy delete": 2, "shovel delete": 2}
IDLE_FAULTS = ("kill", "stop", "kill all", "node drain")
# The load of all publishers, counting each copy of a fan-out. Most faults need a combination of features, and few messages.
MESSAGES_PER_SECOND = [40, 40, 40, 100, 300]
BYTES_PER_SECOND = 2_000_000
MAX_SECONDS = 60
MAX_PAUSE = 10
LARGEST_MESSAGE = 1_500_000
# A frame of the stream protocol has at most 1 MiB.
MAX_STREAM_MESSAGE = 1_000_000


def can_block_forever(queue: Queue, policy: Table) -> bool:
    """A classic queue rejects a message that alone exceeds its limit, so a dead letter or a shovel would wait for it forever."""
    rules = Rules.of(queue, policy)
    is_tiny = rules.get("max-length") == 0 or rules.keys.get("max-length-bytes", math.inf) <= LARGEST_MESSAGE
    return queue.type == "classic" and rules.rejects and is_tiny


class Generator:
    """Builds the queues from the last to the first, so that each one's destinations exist before it."""

    def __init__(self, seed: int, is_simulated: bool) -> None:
        self.random = Random(seed)
        self.is_simulated = is_simulated
        self.rate = self.random.choice(MESSAGES_PER_SECOND)
        self.plan = Plan(seed)
        # The queues that each queue's messages can reach, including itself.
        self.reach: dict[str, set[str]] = {}
        # The queue to which the operator may move each queue's messages, and its consumers may forward them.
        self.parking: dict[str, str] = {}
        # These queues get only direct publishes and moves; see `can_block_forever`.
        self.blocking: set[str] = set()
        self.dead_lettering: set[str] = set()
        self.limited: set[str] = set()

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def draw(self) -> Plan:
        choice = self.random.choice
        self.plan.machines = Machines(
            nodes=choice([1, 3, 3, 3, 3, 3, 3, 5]), threads=choice([1, 2, 4]), memory_mib=choice([384, 512, 2048]),
            is_pinned=self.chance(0.25), lease=choice(["600ms", "2s"]), semantics=choice(["rabbitmq-4.2"] * 3 + ["rabbitmq-4.3"]),
            snapshot_interval=choice([10, 10, 5000]), delays=choice([None, self.plan.seed]), is_simulated=self.is_simulated,
            has_own_clocks=self.is_simulated or self.chance(0.7))
        self.plan.idle_queues = choice([0] * 6 + [20, 200])
        self.plan.imports_queues = self.chance(0.15)
        for number in reversed(range(choice([3, 12, 16, 16, 20, 20, 24, 24]))):
            self.add_queue(f"q{number}")
        for queue in self.plan.queues:
            self.add_consumers(queue)
        count = max(2, min(20, len(self.plan.queues) * self.random.randint(2, 4) // 4))
        self.plan.publishers = [self.draw_publisher(f"p{number}", count) for number in range(count)]
        steps = [self.draw_step(self.actions()) for _ in range(self.random.randint(4, 10))]
        self.plan.steps = [step for step in steps if step]
        self.add_idle_steps()
        return self.plan

    def actions(self) -> tuple[str, ...]:
        """The actions that the plan's machines allow. The more often one is listed, the more often it is drawn."""
        machines = self.plan.machines
        actions = ENCLOSING + COMMANDS
        if machines.has_own_clocks:
            actions += 3 * (tuple(CLOCK_FAULTS) if machines.nodes > 1 else ("wrong clocks",))
        if machines.is_simulated and machines.nodes > 1:
            actions += (*IMPAIRMENTS, "isolate", "cut link")
        return actions

    def add_idle_steps(self) -> None:
        steps = [Step("store offsets", queue=it.name) for it in self.plan.queues if it.type == "stream"]
        if steps and self.chance(0.7):
            self.plan.idle_steps.append(dataclasses.replace(steps[0], more=steps[1:]))
        if self.chance(0.25):
            action = self.random.choice(IDLE_FAULTS)
            self.plan.idle_steps.append(Step(action, nodes=self.draw_nodes(action)))
        if "wrong clock" in self.actions() and self.chance(0.4):
            error = self.random.choice(CLOCK_FAULTS["wrong clock"])
            self.plan.idle_steps.append(Step("wrong clock", nodes=self.draw_nodes("wrong clock"), millis=error, duration=0.5))

    def draw_nodes(self, action: str) -> list[str]:
        machines = self.plan.machines
        counts = {"kill all": machines.nodes, "wrong clocks": machines.nodes, "kill majority": machines.nodes // 2 + 1, "cut link": 2}
        return self.random.sample(machines.names, counts.get(action, 1))

    def add_queue(self, label: str) -> None:
        queue = Queue(label, self.random.choice(["classic"] * 4 + ["quorum"] * 3 + ["stream"] * 2))
        if queue.type == "classic":
            queue.lifetime = self.random.choice(LIFETIMES)
        if queue.lifetime.startswith("mqtt"):
            queue.topic = label
            queue.name = f"mqtt-shared-g/{label}/#" if queue.lifetime == "mqtt-shared" else f"mqtt-subscription-{label}qos1"
        later = self.plan.queues
        dead_letters = None
        admitting = [it for it in later if it.name not in self.blocking]
        if admitting and queue.type != "stream" and self.chance(0.6):
            dead_letters = self.add_route(self.random.choice(admitting), self.random.choice([1, 1, 2]), for_dead_letters=True)
            self.dead_lettering.add(queue.name)
        settings.configure(self.random, self.plan.machines, queue, dead_letters)
        if Rules.of(queue, queue.policy).has_length_limit:
            self.limited.add(queue.name)
        if can_block_forever(queue, queue.policy):
            self.blocking.add(queue.name)
        targets = list(dead_letters.queues) if dead_letters else []
        durable = [it for it in later if it.lifetime == "durable"]
        if durable and queue.lifetime == "durable":
            target = self.random.choice(durable).name
            # A stream has no other route to a queue.
            if target not in self.blocking and self.chance(0.45 if queue.type == "stream" else 0.15):
                targets.append(self.add_shovel(queue, target))
            if queue.type != "stream" and self.chance(0.6):
                # A full target is where moves and transactions fail.
                weights = [3 if it.name in self.limited else 1 for it in durable]
                self.parking[queue.name] = self.random.choices(durable, weights)[0].name
                targets.append(self.parking[queue.name])
        self.reach[queue.name] = {queue.name}.union(*(self.reach[it] for it in targets))
        later.insert(0, queue)

    def add_shovel(self, source: Queue, target: str) -> str:
        is_policy = not source.policy and self.chance(0.5)
        if is_policy:
            shovel = {"dest-uri": "amqp://", "dest-queue": target, "dest-predeclared": True}
            source.policy = {"mode": "remote", "apply-to": "queues", "remote": {"shovel": shovel}}
        offset = self.random.choice(["first", "next", None]) if source.type == "stream" and not is_policy else None
        self.plan.shovels.append(Shovel(source.name, target, is_policy, offset))
        return target

    def add_route(self, first: Queue, width: int, kind: str = "", for_dead_letters: bool = False) -> Route:
        """A route to `first` and up to `width` queues in all, from which no message can reach the same queue twice."""
        queues = [first.name]
        reached = set(self.reach[first.name])
        for other in self.random.sample(self.plan.queues, len(self.plan.queues)):
            # A key has one first level, so it matches only one MQTT queue.
            is_valid = not other.topic and not (for_dead_letters and other.name in self.blocking)
            if len(queues) < width and is_valid and not reached & self.reach[other.name]:
                queues.append(other.name)
                reached |= self.reach[other.name]
        kinds = [*FAN_OUTS, *SINGLE_ROUTES, "default", "default"] if len(queues) == 1 else list(FAN_OUTS)
        if for_dead_letters or self.blocking.intersection(queues):
            kinds.remove("x-delayed-message")
        kind = "amq.topic" if first.topic else kind or self.random.choice(kinds)
        name = f"r{len(self.plan.routes)}"
        if kind == "default":
            route = Route(kind, "", first.name, queues)
        else:
            route = Route(kind, "amq.topic" if kind == "amq.topic" else name, f"{first.topic or 'key'}.{name}", queues)
        self.plan.routes.append(route)
        return route

    def draw_publisher(self, name: str, publishers: int) -> Publisher:
        choice = self.random.choice
        # Early queues have more destinations behind them.
        first = self.plan.queues[min(self.random.randrange(len(self.plan.queues)) for _ in range(2))]
        protocols = ["amqp091"] * 4 + ["amqp10", "amqp10", "stomp", "stomp", "mqtt3", "mqtt5", "kafka"]
        protocol = choice(protocols + ["kafka", "stream"] * 4 if first.type == "stream" else protocols)
        style = choice(PUBLISHER_STYLES[protocol])
        if protocol in ("kafka", "stream") and first.type == "stream":
            route = self.add_route(first, 1, "default")
        elif protocol == "kafka":
            route = self.add_route(first, choice([1, 3]), "direct")
            style = "confirm"
        else:
            route = self.add_route(first, choice([1, 1, 2, 4, 24]), "amq.topic" if protocol.startswith("mqtt") else "")
        attributes = [it for it in ATTRIBUTES[protocol] if self.chance(0.25 if it == "ttl_ms" else 0.65)]
        if protocol == "kafka" and route.kind == "default":
            # Towards an exchange, a record's key is its routing key.
            attributes.append("key")
        if route.kind == "x-delayed-message":
            attributes.append("delay_ms")
        sizes = choice([[20], [20, 200], [20, 200], [20, 200, 5000], [3000, 6000], [20] * 9 + [150_000], [200] * 49 + [LARGEST_MESSAGE]])
        if protocol == "stream":
            sizes = [min(it, MAX_STREAM_MESSAGE) for it in sizes]
        batch = choice([1, 1, 5, 20, 100])
        copies = len(route.queues) * publishers
        seconds_each = copies * max(1 / self.rate, sum(sizes) / len(sizes) / BYTES_PER_SECOND)
        return Publisher(name, protocol, route, self.random.randrange(self.plan.machines.nodes), style, batch,
                         pause=round(min(batch * seconds_each, MAX_PAUSE), 3), max_messages=max(batch, int(MAX_SECONDS / seconds_each)),
                         sizes=sizes, attributes=attributes, reconnect_after=choice([None, None, 1.0, 5.0]))

    def add_consumers(self, queue: Queue) -> None:
        if queue.is_temporary or queue.lifetime == "mqtt-session":
            count = 1
        else:
            count = self.random.choice([1, 2, 3] if queue.topic else [0, 0, 1, 1, 2, 3, 5])
        for _ in range(count):
            self.plan.consumers.append(self.draw_consumer(f"c{len(self.plan.consumers)}", queue))

    def draw_consumer(self, name: str, queue: Queue) -> Consumer:
        choice = self.random.choice
        if queue.topic:
            protocol = choice(["mqtt3", "mqtt5"])
        elif queue.is_temporary:
            protocol = "amqp091"
        else:
            protocol = choice(["amqp091", "amqp091", "amqp10", "stomp", *(["kafka", "stream"] if queue.type == "stream" else [])])
        consumer = Consumer(name, protocol, queue.name, self.random.randrange(self.plan.machines.nodes), prefetch=choice([1, 3, 20, 500, 2000]),
                            starts_after=choice([0, 0, 0, 2, 8]), reconnect_after=choice([None, None, None, 0.7, 4.0]),
                            leaves_by=choice(["close", "close", "drop"]))
        if protocol in VERDICTS and not queue.is_temporary and self.chance(0.2):
            consumer.colour = choice(settings.COLOURS)
        if queue.type == "stream":
            # Each session reads the stream from its start.
            consumer.reconnect_after = choice([None, None, 6.0])
            consumer.prefetch = choice([20, 500])
            return consumer
        consumer.batch = min(consumer.prefetch, choice([1, 1, 10]))
        consumer.work_time = choice([0, 0, 0.005, 0.05])
        # MQTT requires acknowledgements in the order of the deliveries.
        consumer.hoards = 0 if queue.topic else choice([0, 0, 0, 1, 2])
        consumer.verdicts = {"ack": 10} | {it: choice([1, 4]) for it in VERDICTS.get(protocol, []) if self.chance(0.45)}
        if protocol in VERDICTS and self.chance(0.15):
            consumer.priority = choice([1, 5])
        if protocol in ("amqp091", "stomp") and self.chance(0.1):
            consumer.style = "no-ack"
        can_poll = protocol == "amqp091" and queue.lifetime == "durable" and "x-single-active-consumer" not in queue.arguments
        if can_poll and not consumer.colour and self.chance(0.15):
            consumer.style = "get"
        if protocol == "amqp091" and consumer.style == "consume" and not queue.is_temporary:
            self.add_channel_habits(consumer)
        # With a dead-letter exchange, this verdict equals `reject`.
        if protocol == "amqp10" and queue.name not in self.dead_lettering and self.chance(0.3):
            consumer.verdicts["decline"] = 1
        return consumer

    def add_channel_habits(self, consumer: Consumer) -> None:
        if consumer.queue in self.parking and self.chance(0.6):
            consumer.style = "transaction"
            consumer.forwards_to = self.parking[consumer.queue]
            consumer.verdicts["forward"] = 10
        if self.chance(0.35):
            consumer.leaves_by = "cancel"
            consumer.reconnect_after = self.random.choice([0.2, 0.7])

    def draw_step(self, actions: tuple[str, ...]) -> Step | None:
        """A step, or None if the plan has no object for the action that was drawn."""
        action = self.random.choice(actions)
        step = Step(action, delay=round(self.random.uniform(0.2, 1.5), 2))
        if action in (*FAULTS, *IMPAIRMENTS, *CLOCK_FAULTS, "node drain", "disconnect"):
            step.nodes = self.draw_nodes(action)
        elif action == "invalid policies":
            step.policy = settings.draw_invalid_definitions(self.random)
        elif action not in ("queues rebalance", "queues verify", "declare"):
            candidates = self.queues_for(action)
            chosen = self.random.sample(candidates, min(len(candidates), QUEUES_PER_COMMAND.get(action, 1)))
            steps = [it for queue in chosen if (it := self.draw_command(action, queue))]
            if not steps:
                return None
            step = dataclasses.replace(steps[0], delay=step.delay, more=steps[1:])
        if action in ENCLOSING:
            step.duration = self.random.choice([0, 0.5, 2.5, 2.5])
            if self.chance(0.6):
                step.during = self.draw_step(COMMANDS if action in FAULTS else FAULTS + COMMANDS)
        if sizes := (IMPAIRMENTS | CLOCK_FAULTS).get(action):
            step.duration = self.random.choice([0, 0.5, 3, 8, 20] if action in IMPAIRMENTS else [0.5, 3])
            step.millis = self.random.choice(sizes)
            if self.chance(0.4):
                step.during = self.draw_step(COMMANDS)
        return step

    def draw_command(self, action: str, queue: Queue) -> Step | None:
        step = Step(action, queue=queue.name)
        if action in ("queues move", "queues redrive"):
            step.target = self.parking[queue.name]
        if action == "policy apply":
            step.policy = settings.draw_change(self.random, self.plan.machines, queue)
        if action.startswith("policy") and queue.name not in self.blocking and can_block_forever(queue, step.policy):
            return None
        return step

    def queues_for(self, action: str) -> list[Queue]:
        """The queues on which a command is valid. Those that get messages are preferred."""
        lasting = [it for it in self.plan.queues if not it.is_temporary]
        match action:
            case "queues move" | "queues redrive":
                valid = [it for it in lasting if it.name in self.parking]
            case "queues purge" | "queues delete-messages":
                valid = [it for it in lasting if it.type != "stream"]
            case "policy apply":
                valid = [it for it in lasting if "remote" not in it.policy]
            case "policy delete":
                valid = [it for it in lasting if it.policy and "remote" not in it.policy and not settings.structure_of(it.policy)]
            case "policy primary":
                valid = [it for it in lasting if "primary-backup" in it.policy]
            case "shovel delete":
                # A stream's new shovel would skip messages, unless it begins with the first.
                valid = [self.plan.queue(it.source) for it in self.plan.shovels
                         if not it.is_policy and (it.offset == "first" or self.plan.queue(it.source).type != "stream")]
            case "store offsets":
                valid = [it for it in lasting if it.type == "stream"]
            case _:
                valid = lasting
        fed = {name for publisher in self.plan.publishers for name in publisher.route.queues}
        return [it for it in valid if it.name in fed] or valid


def generate(seed: int, is_simulated: bool = False) -> Plan:
    """The same seed always gives the same plan. A simulated one has further faults."""
    return Generator(seed, is_simulated).draw()
