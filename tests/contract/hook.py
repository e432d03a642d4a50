"""A webhook server on loopback that receives notifications."""

from __future__ import annotations

import http.server
import json
import threading
from typing import Any

SECRET = "s3cretpath-of-a-hook"


class Hook:
    """A webhook server whose behaviour is set by `manner`.

    "takes" accepts and records the request, "hangs" reads it and never responds, and "fails" responds with 500.
    """

    def __init__(self) -> None:
        self.manner = "takes"
        self.taken: list[dict[str, Any]] = []
        self.asked = 0
        self.reply = b""
        self.free = threading.Event()
        hook = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers.get("content-length", 0)))
                hook.asked += 1
                if hook.manner == "hangs":
                    hook.free.wait(30)
                    return
                if hook.manner == "takes":
                    hook.taken.append(json.loads(body or "{}"))
                self.send_response(200 if hook.manner == "takes" else 500)
                self.send_header("content-length", str(len(hook.reply)))
                self.end_headers()
                self.wfile.write(hook.reply)

            def do_GET(self) -> None:
                self.do_POST()

            def log_message(self, *_: object) -> None: ...

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.server.daemon_threads = True
        self.url = f"json://127.0.0.1:{self.server.server_port}/{SECRET}"
        self.http_url = self.url.replace("json", "http", 1)
        self.thread = threading.Thread(target=self.server.serve_forever, daemon=True)
        self.thread.start()

    def stop(self) -> None:
        self.free.set()
        self.server.shutdown()
        self.server.server_close()
