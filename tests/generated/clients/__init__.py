"""A publisher and a consumer for each protocol."""

from tests.generated.clients import amqp091, amqp10, kafka, mqtt, stomp, stream

PROTOCOLS = {"amqp091": amqp091, "amqp10": amqp10, "stomp": stomp, "mqtt3": mqtt, "mqtt5": mqtt, "kafka": kafka, "stream": stream}
