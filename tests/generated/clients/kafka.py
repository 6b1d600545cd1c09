"""Kafka's protocol with confluent-kafka, which finds the leaders and reconnects without its caller."""

import functools

import confluent_kafka
from tests.generated.clients import base
from tests.generated.ledger import Message
from tests.generated.plan import Publisher


def options(ports: dict[str, int]) -> dict[str, object]:
    return {"bootstrap.servers": f"{base.HOST}:{ports['kafka']}", "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN",
            "sasl.username": "guest", "sasl.password": "guest", "log_level": 0, "reconnect.backoff.max.ms": 500, "error_cb": lambda _: None}


class Sender(base.Sender):
    def __init__(self, ports: dict[str, int], publisher: Publisher) -> None:
        self.route = publisher.route
        self.is_transactional = publisher.style == "transaction"
        # A retry to an exchange would publish the batch again.
        own: dict[str, object] = {"retries": 0} if self.route.exchange else {"enable.idempotence": True}
        own |= {"message.max.bytes": 10_000_000, "message.timeout.ms": 50_000}
        if self.is_transactional:
            own |= {"transactional.id": publisher.name, "transaction.timeout.ms": 50_000}
        self.producer = confluent_kafka.Producer(options(ports) | own)
        if self.is_transactional:
            self.producer.init_transactions(base.TIMEOUT)

    def on_delivery(self, message: Message, error: confluent_kafka.KafkaError | None, _record: object) -> None:
        if not self.is_transactional:
            base.answer(message, "unknown" if error else "confirmed")

    def send(self, batch: list[Message], commits: bool) -> None:
        if self.is_transactional:
            self.producer.begin_transaction()
        for message in batch:
            topic = f"amq.exchange.{self.route.exchange}" if self.route.exchange else self.route.key
            # As in Kafka, a compacted topic refuses records without a key.
            key = self.route.key if self.route.exchange else message.key or message.id
            self.producer.produce(topic, base.body_of(message.id, message.size), key,
                                  headers=base.headers_of(message, self.route.key),
                                  on_delivery=functools.partial(self.on_delivery, message))
        if self.producer.flush(base.TIMEOUT):
            raise base.Broken("some records have no outcome")
        if self.is_transactional:
            (self.producer.commit_transaction if commits else self.producer.abort_transaction)(base.TIMEOUT)
            for message in batch:
                base.answer(message, "confirmed" if commits else "aborted")

    def drop(self) -> None:
        self.producer.purge()
        del self.producer


class Receiver(base.Receiver):
    def connect(self, ports: dict[str, int]) -> None:
        own = {"group.id": self.consumer.name, "enable.auto.commit": False, "auto.offset.reset": "earliest",
               "isolation.level": "read_committed"}
        self.kafka = confluent_kafka.Consumer(options(ports) | own)

    def attach(self) -> None:
        self.kafka.assign([confluent_kafka.TopicPartition(self.queue.name, 0, confluent_kafka.OFFSET_BEGINNING)])

    def receive(self, timeout: float) -> base.Incoming | None:
        record = self.kafka.poll(timeout)
        if record is not None and record.error():
            raise base.Broken(str(record.error()))
        return None if record is None else base.Incoming(record.value())

    def close(self) -> None:
        """The consumer has joined no group, so it has nothing to leave."""

    def drop(self) -> None:
        self.kafka.close()
