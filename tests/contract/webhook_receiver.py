"""A webhook server on loopback that receives notifications."""

from __future__ import annotations

import http.server
import json
import ssl
import threading
from typing import Any

SECRET = "s3cretpath-of-a-hook"


class WebhookReceiver:
    """A webhook server whose behaviour is set by `mode`.

    "takes" accepts and records the request, "hangs" reads it and never responds, and "fails" responds with 500.
    In every mode, a request that contains `rejects` is answered with 400. `delay_s` delays the other answers.
    """

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self.mode = "takes"
        self.received: list[dict[str, Any]] = []
        self.headers: list[dict[str, str]] = []
        self.request_count = 0
        self.delay_s = 0.0
        self.reply = self.rejects = b""
        self.unblock = threading.Event()
        receiver = self

        class WebhookHandler(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers.get("content-length", 0)))
                receiver.request_count += 1
                if receiver.rejects and receiver.rejects in body:
                    self.send_error(400)
                    return
                if receiver.mode == "hangs":
                    receiver.unblock.wait(30)
                    return
                if receiver.mode == "takes":
                    receiver.headers.append(dict(self.headers))
                    receiver.received.append(json.loads(body or "{}"))
                receiver.unblock.wait(receiver.delay_s)
                self.send_response(200 if receiver.mode == "takes" else 500)
                self.send_header("content-length", str(len(receiver.reply)))
                self.end_headers()
                self.wfile.write(receiver.reply)

            def do_GET(self) -> None:
                self.do_POST()

            def log_message(self, *_: object) -> None: ...

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), WebhookHandler)
        if tls:
            self.server.socket = tls.wrap_socket(self.server.socket, server_side=True)
        self.server.daemon_threads = True
        self.url = f"json://127.0.0.1:{self.server.server_port}/{SECRET}"
        self.http_url = self.url.replace("json", "http", 1)
        self.thread = threading.Thread(target=self.server.serve_forever, daemon=True)
        self.thread.start()

    def stop(self) -> None:
        self.unblock.set()
        self.server.shutdown()
        self.server.server_close()
