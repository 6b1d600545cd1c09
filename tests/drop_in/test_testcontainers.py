"""The steps that Testcontainers' modules for RabbitMQ perform. They wait for a log line, and then do not retry."""

import pika
from tests.drop_in import certificates
from tests.drop_in.engine.containers import TIMEOUT
from tests.drop_in.support import STARTED, Case, is_open, receive

# One line for each `with…` method of the Java module.
DECLARATIONS = """
    vhost name=shop
    vhost_limit vhost=shop name=max-queues value=10
    user name=clerk password=ledger tags=
    permission vhost=shop user=clerk configure=.* write=.* read=.*
    exchange name=events type=topic auto_delete=false internal=false durable=true arguments={}
    queue name=orders auto_delete=false durable=true arguments={"x-max-length":5}
    binding source=events destination=orders routing_key=order.* destination_type=queue arguments={}
    policy name=expire pattern=^orders priority=1 apply-to=queues definition={"message-ttl":600000}
    operator_policy name=limit pattern=.* definition={"max-length":100}
    parameter component=federation-upstream name=other value={"uri":"amqp://localhost:1"}
"""


class Testcontainers(Case):
    def test_java(self):
        broker = self.start(environment={"RABBITMQ_DEFAULT_PASS": "guest", "RABBITMQ_CONFIG_FILE": "/etc/rabbitmq/custom.config"},
                            files={"/etc/rabbitmq/custom.config": "[{rabbit, [{channel_max, 7}]}]."})
        broker.wait_for_log(STARTED)
        with pika.BlockingConnection(pika.ConnectionParameters(broker.address, socket_timeout=TIMEOUT, stack_timeout=TIMEOUT)) as connection:
            self.assertEqual(connection._impl.params.channel_max, 7)
        broker.exec("rabbitmq-plugins", "enable", "rabbitmq_federation", "rabbitmq_shovel")
        for declaration in DECLARATIONS.strip().splitlines():
            broker.exec("rabbitmqadmin", "declare", *declaration.split())
        broker.exec("rabbitmqadmin", "publish", "exchange=events", "routing_key=order.new", "payload=declared")
        self.assertEqual(receive(broker, "orders"), b"declared")
        self.pass_message(broker, login=("clerk", "ledger"), virtual_host="shop")

    def test_go_with_tls(self):
        directory = self.network.directory / "tls"
        tls = certificates.create(directory)
        configuration = """
            default_user = gopher
            default_pass = burrow
            listeners.tcp = none
            listeners.ssl.default = 5671
            ssl_options.cacertfile = /etc/rabbitmq/ca.pem
            ssl_options.certfile = /etc/rabbitmq/server.pem
            ssl_options.keyfile = /etc/rabbitmq/server-key.pem
            ssl_options.depth = 1
            ssl_options.verify = verify_peer
            ssl_options.fail_if_no_peer_cert = true"""
        files = {f"/etc/rabbitmq/{name}": (directory / name).read_text() for name in ("ca.pem", "server.pem", "server-key.pem")}
        broker = self.start(files=files | {"/etc/rabbitmq/test.conf": configuration}, environment={
            "RABBITMQ_CONFIG_FILE": "/etc/rabbitmq/test.conf", "RABBITMQ_DEFAULT_USER": "gopher", "RABBITMQ_DEFAULT_PASS": "burrow"})
        broker.wait_for_log(STARTED)
        broker.wait_for_log("started TLS (SSL) listener on [::]:5671")
        self.pass_message(broker, login=("gopher", "burrow"), port=5671, ssl_options=tls)
        self.assertFalse(is_open(broker, 5672))
