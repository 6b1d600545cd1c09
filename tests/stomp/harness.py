"""A cluster whose nodes listen for STOMP, and a broker as the tests address it."""

import itertools

from tests.stomp.wire import Client, Stream, WebSocket
from tests.support.broker import BaseBroker
from tests.support.cluster import Cluster


class Broker(BaseBroker):
    """Successive STOMP connections go to successive nodes."""

    def __init__(self, stomp_ports, websocket_port, amqp_port, http_port):
        super().__init__([amqp_port], http_port)
        self.stomp_ports = itertools.cycle(stomp_ports)
        self.websocket_port = websocket_port

    def open(self):
        return self.keep(Client(Stream(next(self.stomp_ports))))

    def connect(self, **headers):
        client = self.open()
        frame = client.login(**headers)
        assert frame.command == "CONNECTED", frame
        return client

    def websocket(self, **options):
        return self.keep(WebSocket(self.websocket_port, **options))


class StompCluster(Cluster):
    def __init__(self, *settings, nodes=3):
        super().__init__('stomp.listen="127.0.0.1:0"', 'web-stomp.listen="127.0.0.1:0"', *settings, nodes=nodes)

    def broker(self, nodes=None):
        nodes = nodes or self.nodes
        ports = [node.listener("stomp") for node in nodes]
        return Broker(ports, nodes[0].listener("http/web-stomp"), nodes[0].port, nodes[0].http_port)

    def declare(self, queue):
        """Declares a queue. Returns its leader and the other nodes, once all three replicas are in sync."""
        self.nodes[0].declare(queue)
        leader = self.leader_of(queue)
        return leader, self.others(leader)
