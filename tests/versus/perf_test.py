"""Runs the many-queue load with RabbitMQ's own load generator, PerfTest."""

import pathlib
import re
import statistics
import subprocess

import pika
from tests.support import jars

QUEUES = 60
# The JVM needs this many seconds to open its connections and compile its hot paths.
WARM_UP = 6


def confirm_rate(uris: list[str], queue_type: str | None, seconds: int) -> float:
    """The confirms per second of 60 publishers that await each one, with a queue and a consumer each."""
    prefix = f"{queue_type or 'mirrored'}-perftest"
    arguments = "x-queue-leader-locator=balanced" + (f",x-queue-type={queue_type}" if queue_type else "")
    command = ["java", *jars.JVM, "-cp", jars.download(pathlib.Path(__file__).with_name("perftest") / "pom.xml"),
               "com.rabbitmq.perf.PerfTest", "--uris", ",".join(uris), "--queue-pattern", f"{prefix}-%d", "--queue-pattern-from", "1",
               "--queue-pattern-to", str(QUEUES), "--producers", str(QUEUES), "--consumers", str(QUEUES), "--confirm", "1",
               "--qos", "10", "--size", "1024", "--flag", "persistent", "--auto-delete", "false", "--queue-args", arguments,
               "--time", str(WARM_UP + seconds)]
    output = subprocess.check_output(command, text=True)
    with pika.BlockingConnection(pika.URLParameters(uris[0])) as connection:
        channel = connection.channel()
        for number in range(1, QUEUES + 1):
            channel.queue_delete(f"{prefix}-{number}")
    rates = [int(rate) for rate in re.findall(r"confirmed: (\d+) msg/s", output)]
    if len(rates) < seconds:
        raise RuntimeError(f"PerfTest reported too few intervals:\n{output}")
    return statistics.mean(rates[-seconds:])
