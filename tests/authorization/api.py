"""An HTTP client that keeps its connection open."""

import base64
import http.client
import json
import time
from typing import NamedTuple

OK = "ok"
GUEST = ("guest", "guest")
# For how many seconds a request is repeated while a node reports that another one is too slow.
TIMEOUT = 60


class Reply(NamedTuple):
    """The result of a request or an AMQP method: OK for any success, otherwise the status or reply code."""

    outcome: str
    text: str


class Request(NamedTuple):
    """A path without a leading slash is below /api/. A text body is sent as a form, any other as JSON."""

    method: str
    path: str
    body: object = None

    @property
    def target(self) -> str:
        return self.path if self.path.startswith("/") else f"/api/{self.path}"


class Endpoint:
    """One node, and the form in which it is asked to respond."""

    def __init__(self, form: str, http_port: int, amqp_port: int, accept: str = "*/*"):
        self.form = form
        self.accept = accept
        self.amqp = ("127.0.0.1", amqp_port)
        self.http = http.client.HTTPConnection("127.0.0.1", http_port, timeout=60)

    def exchange(self, request: Request, login: tuple[str, str] | None, accept: str) -> tuple[int, str, str]:
        """Returns the status, headers and body of the first response that does not ask for a retry."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            status, headers, body = self.exchange_once(request, login, accept)
            if status != 503 or "try again" not in body or time.monotonic() > deadline:
                return status, headers, body
            time.sleep(0.1)

    def exchange_once(self, request: Request, login: tuple[str, str] | None, accept: str) -> tuple[int, str, str]:
        headers = {"Accept": accept}
        body = None
        if login:
            headers["Authorization"] = "Basic " + base64.b64encode(":".join(login).encode()).decode()
        if isinstance(request.body, str):
            headers["Content-Type"] = "application/x-www-form-urlencoded"
            body = request.body.encode()
        elif request.body is not None:
            headers["Content-Type"] = "application/json"
            body = json.dumps(request.body).encode()
        try:
            self.http.request(request.method, request.target, body, headers)
            response = self.http.getresponse()
        except ConnectionError:
            # Servers close idle connections, and those whose last request body they did not read.
            self.http.close()
            self.http.request(request.method, request.target, body, headers)
            response = self.http.getresponse()
        return response.status, str(response.getheaders()), response.read().decode(errors="replace")

    def send(self, request: Request, login: tuple[str, str] | None) -> Reply:
        """Sends a request of the matrix."""
        status, headers, body = self.exchange(request, login, self.accept)
        return Reply(OK if status < 400 else str(status), f"{body}\n{headers}")

    def administer(self, request: Request):
        """Sends a request as guest. It must succeed, but deleting a missing object is not an error."""
        status, _, body = self.exchange(request, GUEST, "*/*")
        if status >= 400 and (request.method, status) != ("DELETE", 404):
            raise OSError(f"{request.method} {request.target}: {status} {body}")
        return json.loads(body) if body else None

    def get(self, path: str):
        return self.administer(Request("GET", path))
