"""Qpid Proton: request and response over a dynamic queue, then the failover load of failover.py."""

import select
import sys

from proton import Message
from proton.handlers import MessagingHandler
from proton.reactor import Container
from proton.utils import BlockingConnection

PORT = sys.argv[1]
QUEUE = f"/queues/{sys.argv[2]}"
BEFORE = int(sys.argv[3])
AFTER = int(sys.argv[3])
URL = f"amqp://guest:guest@127.0.0.1:{PORT}"
OPTIONS = {"allowed_mechs": "PLAIN"}
WINDOW = 50


def request_and_response():
    connection = BlockingConnection(URL, timeout=60, heartbeat=120, **OPTIONS)
    requests = connection.create_receiver("proton-requests")
    replies = connection.create_receiver(None, dynamic=True)
    body = {"large": "x" * 300_000}
    connection.create_sender("proton-requests").send(Message(body=body, reply_to=replies.remote_source.address))
    request = requests.receive()
    requests.accept()
    connection.create_sender(None).send(Message(body=request.body, address=request.reply_to))
    assert replies.receive().body == body
    connection.close()


class Load(MessagingHandler):
    def __init__(self):
        super().__init__(prefetch=WINDOW)
        self.sent = 0
        self.accepted = 0
        self.total = None
        self.received = set()

    def on_start(self, event):
        self.connection = event.container.connect(URL, reconnect=False, **OPTIONS)
        self.sender = event.container.create_sender(self.connection, QUEUE)
        event.container.create_receiver(self.connection, QUEUE)

    def on_sendable(self, _):
        while self.sender.credit and self.sent - self.accepted < WINDOW and self.sent != self.total:
            self.sender.send(Message(body=self.sent, durable=True))
            self.sent += 1

    def on_accepted(self, event):
        self.accepted += 1
        if self.accepted == BEFORE:
            print("kill", flush=True)
        if self.total is None and select.select([sys.stdin], [], [], 0)[0]:
            self.total = self.sent + AFTER
        self.on_sendable(event)
        self.finish()

    def on_message(self, event):
        self.received.add(event.message.body)
        self.finish()

    def finish(self):
        if self.accepted == len(self.received) == self.total:
            self.connection.close()


request_and_response()
load = Load()
Container(load).run()
print(load.sent, load.accepted, len(load.received))
