"""Helpers for the tests of groups and transactions."""

from confluent_kafka import Consumer, KafkaError, KafkaException
from confluent_kafka.admin import AdminClient
from tests.support.cluster import TIMEOUT, Cluster, Node, NotYet, eventually

COORDINATOR_STREAM = "x-recent-history:amq.kafka.coordinator"
TRANSIENT = (KafkaError.NOT_COORDINATOR, KafkaError.COORDINATOR_NOT_AVAILABLE, KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
             KafkaError._WAIT_COORD, KafkaError._TRANSPORT)


def coordinator(cluster: Cluster) -> Node:
    """The node that coordinates the virtual host `/`, once its state is on all nodes."""
    def look():
        found = cluster.nodes[0].queue(COORDINATOR_STREAM)
        return found and len(found["in_sync"]) == len(cluster.nodes) and found["leader"]

    return cluster.named(eventually("coordinated", look))


def retried(call, *arguments, attempts: int = 6):
    """Repeats a transactional call of confluent-kafka while its outcome is unknown."""
    for remaining in reversed(range(attempts)):
        try:
            return call(*arguments, TIMEOUT / 2)
        except KafkaException as error:
            if not (remaining and error.args[0].retriable()):
                raise


def answered(call):
    """Repeats a call while no node coordinates, for example after a lease has lapsed. librdkafka does not retry for long."""
    def attempt() -> list:
        try:
            return [call()]
        except KafkaException as error:
            if error.args[0].code() in TRANSIENT:
                raise NotYet(error) from error
            raise

    return eventually("answered", attempt)[0]


def checked(partitions: list) -> list:
    """Raises the first error of a partition."""
    for partition in filter(lambda partition: partition.error, partitions):
        raise KafkaException(partition.error)
    return partitions


def commit(consumer: Consumer, **options) -> None:
    answered(lambda: checked(consumer.commit(asynchronous=False, **options)))


def listed(admin: AdminClient) -> dict:
    """The groups by ID."""
    def attempt() -> dict:
        result = admin.list_consumer_groups().result()
        for error in result.errors:
            raise KafkaException(error)
        return {group.group_id: group for group in result.valid}

    return answered(attempt)
