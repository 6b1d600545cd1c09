"""The MQTT objects of a tenant."""

import socket
from typing import TYPE_CHECKING

from tests.authorization.api import Endpoint
from tests.mqtt import packets

if TYPE_CHECKING:
    from tests.authorization.fixtures import Tenant

LISTENER = 'mqtt.listen="127.0.0.1:0"'


def leave_session(endpoint: Endpoint, tenant: "Tenant", name: str) -> None:
    """Leaves the session `$NAME-device` with a subscription to `$NAME-filter`, and a message on `$payload-NAME`."""
    login = (tenant.fill("$vhost:$user"), tenant.fill("$password"))
    port = next(it["port"] for it in endpoint.get("overview")["listeners"] if it["protocol"] == "mqtt")
    with socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
        for request in (
            packets.connect(packets.V3, tenant.fill(f"${name}-device"), clean=False, login=login),
            packets.subscribe(packets.V3, {tenant.fill(f"${name}-filter"): 1}),
            packets.publish(packets.V3, tenant.fill(f"$payload-{name}"), tenant.fill("$payload").encode(), 1, retain=True),
        ):
            connection.sendall(request)
            reply = b""
            while not packets.size_of(reply):
                if not (data := connection.recv(64)):
                    raise OSError("the broker has closed the MQTT connection")
                reply += data
