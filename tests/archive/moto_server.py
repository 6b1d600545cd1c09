"""Serves moto's S3 on loopback. Usage: moto_server.py PORT [TLS-PORT CERTIFICATE KEY]

moto's own command dispatches to all AWS services, which needs many more packages.
"""

import sys
import threading

from moto.moto_server.werkzeug_app import create_backend_app
from werkzeug.serving import make_server


def main(port: str, tls_port: str | None = None, *identity: str) -> None:
    app = create_backend_app("s3")
    if tls_port:
        secure = make_server("127.0.0.1", int(tls_port), app, threaded=True, ssl_context=identity)
        threading.Thread(target=secure.serve_forever, daemon=True).start()
    make_server("127.0.0.1", int(port), app, threaded=True).serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
