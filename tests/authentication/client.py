"""A user's view of one node, over AMQP and HTTP."""

import base64
import dataclasses
import json
import urllib.error
import urllib.request

import pika
from tests.authentication import servers
from tests.support.cluster import CONNECTION_ERRORS


@dataclasses.dataclass
class Client:
    """`password` defaults to the one that the test servers know."""

    port: int
    http: str
    user: str
    password: str | None = None

    def __post_init__(self):
        if self.password is None:
            self.password = "guest" if self.user == "guest" else servers.password(self.user)

    def connect(self, vhost: str = "shop") -> pika.BlockingConnection:
        credentials = pika.PlainCredentials(self.user, self.password)
        return pika.BlockingConnection(pika.ConnectionParameters(
            "127.0.0.1", self.port, vhost, credentials, socket_timeout=60, stack_timeout=60))

    def opens(self, vhost: str = "shop") -> str:
        """`ok`, or the step at which the connection was refused."""
        try:
            self.connect(vhost).close()
        except pika.exceptions.ProbableAuthenticationError:
            return "login refused"
        except pika.exceptions.ProbableAccessDeniedError as error:
            return "unavailable" if "INTERNAL_ERROR" in str(error) else "vhost refused"
        except CONNECTION_ERRORS as error:
            return repr(error)
        return "ok"

    def attempt(self, operation, vhost: str = "shop") -> int:
        """Runs an operation on a new channel with confirms. Returns 200, or the code that closed the channel."""
        with self.connect(vhost) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            try:
                operation(channel)
            except pika.exceptions.ChannelClosedByBroker as closed:
                return closed.reply_code
        return 200

    def request(self, method: str, path: str, body=None) -> tuple[int, object]:
        """The status and the JSON of a response."""
        authorization = "Basic " + base64.b64encode(f"{self.user}:{self.password}".encode()).decode()
        headers = {"Authorization": authorization, "Content-Type": "application/json"}
        status, _, text = send(method, f"{self.http}/api/{path}", headers, None if body is None else json.dumps(body))
        return status, json.loads(text) if text else None

    def put(self, path: str, body=None) -> None:
        status, answer = self.request("PUT", path, body or {})
        assert status in (201, 204), (path, status, answer)


def send(method: str, url: str, headers: dict[str, str], body: str | None = None):
    """The status, headers and body of a response."""
    request = urllib.request.Request(url, body and body.encode(), headers, method=method)
    try:
        response = urllib.request.urlopen(request, timeout=60)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.headers, response.read()
