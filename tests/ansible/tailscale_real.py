"""Runs the real Tailscale on booted hosts. Its coordination, DERP, STUN and DNS servers run on the lab's internet."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Final

from vagus_lab.harness.hosts import HERE, INTERNET
from vagus_lab.harness.internet import Internet
from vagus_lab.tailscale.programs import programs

LOGIN: Final = f"tailscale up --login-server=http://{INTERNET}:8080"
_UNIT: Final = """\
[Unit]
Description=Tailscale node agent
After=network-pre.target

[Service]
Type=notify
Environment=TS_NO_LOGS_NO_SUPPORT=true TS_DISABLE_PORTMAPPER=1 TS_PANIC_IF_HIT_MAIN_CONTROL=1
Environment=TS_DEBUG_FIREWALL_MODE=nftables
ExecStart=/usr/bin/tailscaled --statedir=/var/lib/tailscale --port=41641 --no-logs-no-support
Restart=on-failure
RuntimeDirectory=tailscale
StateDirectory=tailscale
"""


def serve(internet: Internet) -> None:
    internet.python(HERE / "dns_server.py", INTERNET, name="resolver")
    internet.spawn([str(programs() / "control"), INTERNET, str(internet.directory)], name="control")


def install(root: Path) -> None:
    """Install Tailscale onto a host's disk, before its first boot."""
    wants = root / "etc/systemd/system/multi-user.target.wants"
    for folder in (wants, root / "usr/bin"):
        folder.mkdir(parents=True, exist_ok=True)
    for name in ("tailscale", "tailscaled"):
        shutil.copy(programs() / name, root / "usr/bin")
    (root / "etc/resolv.conf").write_text(f"nameserver {INTERNET}\n")
    (wants.parent / "tailscaled.service").write_text(_UNIT)
    (wants / "tailscaled.service").symlink_to("../tailscaled.service")
