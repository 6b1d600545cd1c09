"""A cluster whose nodes listen for the stream protocol."""

import itertools

from tests.stream.wire import Client
from tests.support.broker import BaseBroker
from tests.support.cluster import Cluster


class StreamCluster(Cluster):
    def __init__(self, *settings, nodes=3):
        super().__init__('stream.listen="127.0.0.1:0"', *settings, nodes=nodes)

    def broker(self):
        return Broker(self.listeners("stream"), self.nodes[0].port, self.nodes[0].http_port)


class Broker(BaseBroker):
    """Successive stream connections go to successive nodes."""

    def __init__(self, stream_ports, amqp_port, http_port):
        super().__init__([amqp_port], http_port)
        self.stream_ports = itertools.cycle(stream_ports)

    def connect(self, **options):
        return self.keep(Client(next(self.stream_ports), **options))

    def consume(self, stream, is_last):
        """Reads a stream over AMQP 0-9-1, with a prefetch of 2."""
        channel = self.channel()
        received = []
        channel.basic_qos(prefetch_count=2)
        for delivery in channel.consume(stream, arguments={"x-stream-offset": "first"}, inactivity_timeout=60):
            received.append(delivery)
            channel.basic_ack(delivery[0].delivery_tag)
            if is_last(delivery[2]):
                return received
