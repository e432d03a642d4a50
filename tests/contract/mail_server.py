"""An SMTP server on loopback that records its recipients."""

from __future__ import annotations

import socketserver
import ssl
import threading
import time
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from email import message_from_bytes
from itertools import takewhile


class MailServer(socketserver.ThreadingTCPServer):
    """Accepts a login with `password` through `method`, and mail for everyone except those in `refused`."""

    daemon_threads = True

    def __init__(self, password: str, method: str) -> None:
        super().__init__(("127.0.0.1", 0), _Session)
        self.port, self.password, self.method = self.server_address[1], password, method
        self.recipients: list[str] = []
        self.refused = {"nobody@example.org"}
        # Each complete mail as (recipient, subject), and the seconds that pass before the server confirms it.
        self.mails: list[tuple[str, str]] = []
        self.delay_s = 0.0
        # If set, the server offers STARTTLS.
        self.starttls: ssl.SSLContext | None = None
        # Whether each login was encrypted.
        self.logins: list[bool] = []


class _Session(socketserver.StreamRequestHandler):
    server: MailServer
    greeting = "220 ready"

    def exchange(self, reply: str) -> str:
        with suppress(ConnectionError):
            if reply:
                self.wfile.write(f"{reply}\r\n".encode())
            return self.rfile.readline().decode().strip()
        return ""

    def handle(self) -> None:
        reply, envelope = self.greeting, []
        while command := self.exchange(reply):
            reply = "250 ok"
            match command[:4].upper():
                case "EHLO":
                    offer = "250-STARTTLS\r\n" if self.server.starttls else ""
                    reply = f"250-hello\r\n{offer}250 AUTH {self.server.method}"
                case "STAR" if self.server.starttls:
                    self.wfile.write(b"220 go on\r\n")
                    with suppress(OSError), self.server.starttls.wrap_socket(self.request, server_side=True) as secure:
                        _EncryptedSession(secure, self.client_address, self.server)
                    return
                case "AUTH":
                    self.server.logins.append(isinstance(self.request, ssl.SSLSocket))
                    if self.server.method == "LOGIN":
                        self.exchange("334 ")
                    password = b64decode(self.exchange("334 ")).decode().rpartition("\0")[2]
                    reply = "235 ok" if password == self.server.password else "535 wrong password"
                case "RCPT" if command.partition(":")[2].strip("<>") in self.server.refused:
                    reply = "550 unknown"
                case "RCPT":
                    envelope.append(command.partition(":")[2].strip("<>"))
                    self.server.recipients.append(envelope[-1])
                case "DATA":
                    self.wfile.write(b"354 go on\r\n")
                    mail = message_from_bytes(b"".join(takewhile(b".\r\n".__ne__, self.rfile)))
                    self.server.mails += [(recipient, mail["Subject"]) for recipient in envelope]
                    envelope = []
                    time.sleep(self.server.delay_s)


class _EncryptedSession(_Session):
    greeting = ""


@contextmanager
def mail_server(password: str = "", method: str = "PLAIN", tls: ssl.SSLContext | None = None) -> Iterator[MailServer]:
    with MailServer(password, method) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
