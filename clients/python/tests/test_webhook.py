import base64
import hmac
import json
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest
from conftest import LIMIT, Service

import outlog

OTHER_SECRET = "whsec_" + "QUFB" * 12


def receive(service: Service) -> tuple[bytes, dict[str, str], str]:
    """Return the body and the headers of a real webhook, and its secret."""
    requests = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            requests.append((self.rfile.read(int(self.headers["Content-Length"])), dict(self.headers)))
            self.send_response(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        service.start(f"deliver: {{ crm: {{ webhook: 'http://127.0.0.1:{server.server_port}' }} }}")
        service.emit({"qty": 2})
        server.timeout = LIMIT
        server.handle_request()
    return *requests[0], service.command("secret", "crm")


def signed(body: bytes, age: int = 0) -> dict[str, str]:
    timestamp = str(int(time.time()) - age)
    digest = hmac.digest(b"A" * 36, f"id.{timestamp}.".encode() + body, "sha256")
    return {"webhook-id": "id", "webhook-timestamp": timestamp, "webhook-signature": "v1,old v1," + base64.b64encode(digest).decode()}


def test_verify(service: Service) -> None:
    body, headers, secret = receive(service)
    [event] = outlog.verify(SimpleNamespace(body=body, headers=headers), secret)  # Django
    assert (event.event_id, event.aggregate_version, event.payload) == (headers["Webhook-Id"], 1, {"qty": 2})
    assert outlog.verify(SimpleNamespace(get_data=lambda: body, headers=headers), secret) == [event]  # Flask

    for request in [
        (body + b" ", headers, secret),
        (body, headers, OTHER_SECRET),
        (body, {}, secret),
        (body, headers | {"Webhook-Id": "other"}, secret),
        (body, headers | {"Webhook-Timestamp": "²"}, secret),
        (body, headers | {"Webhook-Signature": "v1,é"}, secret),
        (body, signed(body, age=600), OTHER_SECRET),
        (body, signed(body, age=-600), OTHER_SECRET),
    ]:
        with pytest.raises(outlog.VerificationError):
            outlog.verify_body(*request)
    for invalid in ("", "whsec_", "not base64!"):
        with pytest.raises(ValueError, match="invalid secret"):
            outlog.verify_body(body, headers, invalid)

    binary = {key: value for key, value in json.loads(body).items() if key != "payload"} | {"payload_base64": "/w=="}
    batch = json.dumps([json.loads(body), binary]).encode()
    assert [e.payload for e in outlog.verify_body(batch, signed(batch), OTHER_SECRET)] == [{"qty": 2}, b"\xff"]
    with pytest.raises(ValueError, match="not an event"):
        outlog.verify_body(b'{"text":"hi"}', signed(b'{"text":"hi"}'), OTHER_SECRET)


def test_wrong_arguments_are_explained() -> None:
    with pytest.raises(ValueError, match="invalid secret"):
        outlog.verify_body(b"[]", signed(b"[]"), None)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="raw bytes"):
        outlog.verify_body("[]", signed(b"[]"), OTHER_SECRET)  # type: ignore[arg-type]


def test_secret_as_bytes() -> None:
    with pytest.raises(TypeError, match="pass it as text"):
        outlog.verify_signature(b"{}", signed(b"{}"), OTHER_SECRET.encode())  # type: ignore[arg-type]
