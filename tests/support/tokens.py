"""Access tokens, and the setting that makes a node trust them."""

import base64
import hmac
import json
import pathlib

KEY = b"k" * 32


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def trust_tokens(directory: pathlib.Path) -> str:
    (directory / "jwks.json").write_text(json.dumps({"keys": [{"kty": "oct", "alg": "HS256", "k": encode(KEY)}]}))
    return f"oauth.jwks-file={directory / 'jwks.json'}"


def token(user: str, scope: str = "rabbitmq.configure:*/*", expires: int = 4_000_000_000) -> str:
    claims = {"sub": user, "aud": "rabbitmq", "exp": expires, "scope": scope}
    text = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims))
    return f"{text}.{encode(hmac.digest(KEY, text.encode(), 'sha256'))}"
