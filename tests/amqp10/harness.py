"""AMQP 1.0 connections to the nodes of a broker."""

from tests.amqp10.wire import Client
from tests.support.broker import BaseBroker


class Broker(BaseBroker):
    """Successive connections of either AMQP version go to successive nodes."""

    def __init__(self, ports, http_port):
        super().__init__(ports, http_port)
        self.ports = ports

    @classmethod
    def of(cls, cluster):
        return cls([node.port for node in cluster.nodes], cluster.nodes[0].http_port)

    def connect(self, port=None, **options):
        return self.keep(Client(port or next(self.amqp_ports), **options))
