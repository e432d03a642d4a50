"""A stand-in for tailscaled in a network namespace of its own, with a real interface, routes and LocalAPI socket."""

from __future__ import annotations

import json
import socketserver
import tempfile
import threading
from collections.abc import Callable
from contextlib import ExitStack, closing
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any, Final

from contract.netns import Netns

NODE, PEER = "100.64.0.1", "100.64.0.2"
_SETTINGS: Final = """
fleet = "home"
node = "tokyo"
addresses = ["{node}"]
keys_file = "{folder}/keys.toml"
[[paths]]
name = "overlay"
interface = "tailscale0"
[[mqtt.brokers]]
host = "127.0.0.1"
[tailscale]
socket = "{folder}/tailscaled.sock"
"""


class FakeTailscaled(ExitStack):
    """The calling thread is in the node's namespace until the block ends. `tailnet` is at the far end of tailscale0.

    `answers` has the LocalAPI's resources. `settings` is the file of an agent on this node.
    """

    def __enter__(self) -> FakeTailscaled:
        self.node, self.tailnet = (self.enter_context(closing(Netns())) for _ in range(2))
        self.connect("tailscale0", self.tailnet)
        self.node.ip(f"address add {NODE} dev tailscale0", f"route add {PEER} dev tailscale0 table 52")
        self.enter_context(self.node.inside())
        # The path of a Unix socket is limited to 107 bytes.
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="vagus-")))
        self.socket, self.settings = self.folder / "tailscaled.sock", self.folder / "agent.toml"
        self.settings.write_text(_SETTINGS.format(node=NODE, folder=self.folder))
        self.settings.chmod(0o644)
        (self.folder / "keys.toml").touch(0o600)
        (self.folder / "keys.toml").write_text(f'node = "{"11" * 32}"\nprobe = "{"22" * 32}"\n')
        self.status: dict[str, Any] = {"BackendState": "Running", "Self": {"AllowedIPs": [f"{NODE}/32"]}}
        self.answers = {"status": self.status, "prefs": {"RouteAll": False}, "ping": {"Err": ""}}
        self.serve(socketserver.UnixStreamServer, str(self.socket), self.answers.get)
        return self

    def list_devices(self) -> None:
        """List the node and its peer in the status, and add Tailscale's routing rule."""
        self.node.ip("rule add pref 5270 lookup 52")
        self.status["Self"]["TailscaleIPs"] = [NODE]
        self.status.update(TUN=True, Peer={"key": {"ID": "2", "TailscaleIPs": [PEER], "Online": True}})

    def connect(self, interface: str, other: Netns) -> None:
        """Link the node to `other`. Like a tunnel, the link has no ARP or neighbour discovery, and so is silent."""
        mac = "address 02:00:00:00:00:01"
        self.node.ip(f"link add {interface} {mac} type veth peer name far {mac} netns {other.path}")
        for netns, name in ((self.node, interface), (other, "far")):
            netns.ip(f"link set {name} arp off multicast off addrgenmode none", f"link set {name} up")
        other.ip("route add default dev far")

    def serve(self, kind: type[socketserver.TCPServer], address: Any, answer: Callable[[str], object]) -> None:
        """Answer HTTP requests with `answer(resource)` as JSON. If that is None, close the connection instead."""

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                if (body := answer(self.path.partition("?")[0].rpartition("/")[2])) is not None:
                    self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n" + json.dumps(body).encode())

            def do_POST(self) -> None:
                self.do_GET()

        server = self.enter_context(kind(address, Handler))
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        self.callback(server.shutdown)
