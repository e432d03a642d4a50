"""A stand-in for Tailscale on booted hosts: a tailscaled.service that runs wireguard-go, and a fake LocalAPI."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from ipaddress import ip_network
from typing import Final

from vagus_lab.harness import tailscale_rules
from vagus_lab.harness.hosts import HERE, PORT, LabHost, PathName, tunnel_script

_DIR: Final = "usr/lib/vagus-tests"
_UNITS: Final = "usr/lib/systemd/system"
COMMAND: Final = "usr/bin/tailscale"
# The LocalAPI reads this file for each request; see localapi_standin.py.
STATE: Final = f"{_DIR}/localapi.json"

_TAILSCALED = """\
[Unit]
Description=Stand-in for tailscaled: wireguard-go
After=network-pre.target

[Service]
Environment=GOMAXPROCS=1 LOG_LEVEL=error
ExecStart=/usr/bin/wireguard-go -f tailscale0
ExecStartPost=/bin/sh -e /usr/lib/vagus-tests/tailscaled-up
ExecStopPost=/bin/sh /usr/lib/vagus-tests/tailscaled-down
Restart=on-failure

[Install]
WantedBy=multi-user.target
"""

_LOCALAPI = """\
[Unit]
Description=Stand-in for Tailscale's LocalAPI
PartOf=tailscaled.service

[Service]
RuntimeDirectory=tailscale
ExecStart=/usr/bin/python3 -I -S /usr/lib/vagus-tests/localapi_standin.py \
    /run/tailscale/tailscaled.sock /usr/lib/vagus-tests/localapi.json

[Install]
WantedBy=tailscaled.service
"""

# A fake `tailscale` command, with just enough to advertise and accept routes in a tailnet that auto-approves them.
_COMMAND = """\
#!/usr/bin/python3 -IS
import json, pathlib, socket, sys

PREFS = pathlib.Path("/var/lib/tailscale/prefs.json")
prefs = json.loads(PREFS.read_text())

def get(resource):
    with socket.socket(socket.AF_UNIX) as api:
        api.connect("/run/tailscale/tailscaled.sock")
        api.sendall(f"GET /localapi/v0/{resource} HTTP/1.0\\r\\nHost: local-tailscaled.sock\\r\\n\\r\\n".encode())
        return json.loads(next(line for line in api.makefile() if line.startswith("{")))

def status():
    found = get("status")
    found["Self"]["AllowedIPs"] = [*found["Self"]["TailscaleIPs"], *(prefs["AdvertiseRoutes"] or ())]
    return found

match sys.argv[1:]:
    case ["debug", "prefs"]:
        print(json.dumps(prefs))
    case ["--socket=/var/run/tailscale/tailscaled.sock", "debug", "netmap"]:
        print(json.dumps(get("watch-ipn-bus")["NetMap"], indent="\\t"))
    case ["status", "--json", *_]:
        print(json.dumps(status()))
    case ["set", *options] if options:
        for name, _, value in (option.partition("=") for option in options):
            if name == "--advertise-routes":
                prefs["AdvertiseRoutes"] = value.split(",") if value else None
            elif name == "--accept-routes":
                prefs["RouteAll"] = value == "true"
            else:
                sys.exit(f"{name}: the stand-in for Tailscale does not know it")
        PREFS.write_text(json.dumps(prefs))
    case other:
        sys.exit(f"{other}: the stand-in for Tailscale does not know it")
"""

LINKS: Mapping[str, str] = {
    f"etc/systemd/system/{wanted_by}.wants/{unit}": f"/{_UNITS}/{unit}"
    for wanted_by, unit in (
        ("multi-user.target", "tailscaled.service"),
        ("tailscaled.service", "tailscaled-localapi.service"),
    )
}


def files(host: LabHost, peers: Sequence[LabHost], public: Mapping[str, str]) -> dict[str, str]:
    """Return the stand-in's files by path relative to the root; its symlinks are in `LINKS`.

    `public` maps each peer to its public address.
    """

    def endpoint(host: LabHost, peer: LabHost, path: PathName) -> str:
        return f"{public[peer.name]}:{PORT[path]}"

    up = [
        tunnel_script(host, peers, "overlay", True, endpoint),
        tailscale_rules.rules_script("add", True),
        tailscale_rules.filter_script(drop=True),
    ]
    down = [tailscale_rules.rules_script("del", True), tailscale_rules.no_filter_script()]
    own = [host.overlay, host.overlay6]
    # wireguard-go carries the service addresses and prefixes from the start, so the LocalAPI lists them as approved.
    routes = [str(ip_network(route)) for route in (host.service, host.service6, *host.prefixes) if route not in own]
    state = {
        "backend": "Running",
        "self": {"HostName": host.name, "TailscaleIPs": own, "AllowedIPs": [*map(str, map(ip_network, own)), *routes]},
        "prefs": {"RouteAll": True, "AdvertiseRoutes": routes},
        "peers": [
            {
                "name": peer.name,
                "ips": [peer.overlay, peer.overlay6],
                "routes": [f"{peer.service}/32", f"{peer.service6}/128", *peer.prefixes],
                "key": peer.key["overlay"].public_hex,
                "path": "direct",
                "endpoint": f"{public[peer.name]}:{PORT['overlay']}",
                "since": 0.0,
            }
            for peer in peers
        ],
    }
    return {
        COMMAND: _COMMAND,
        "var/lib/tailscale/prefs.json": '{"RouteAll": false, "AdvertiseRoutes": null, "NetfilterMode": 2}',
        f"{_DIR}/tailscaled-up": "\n".join(up) + "\n",
        f"{_DIR}/tailscaled-down": "\n".join(down) + "\n",
        f"{_DIR}/localapi_standin.py": (HERE / "localapi_standin.py").read_text(),
        STATE: json.dumps(state),
        f"{_UNITS}/tailscaled.service": _TAILSCALED,
        f"{_UNITS}/tailscaled-localapi.service": _LOCALAPI,
    }
