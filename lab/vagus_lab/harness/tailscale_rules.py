"""Reproduces Tailscale's routing and firewall rules, and what is left of them when tailscaled ends.

| tailscaled …        | tailscale0 | its addresses, table 52 | ip rules | chain ts-input |
| ------------------- | ---------- | ----------------------- | -------- | -------------- |
| is stopped cleanly  | removed    | removed                 | removed  | removed        |
| is killed           | removed    | removed                 | kept     | kept           |
| logs out, goes down | kept       | removed                 | kept     | removed        |
"""

from __future__ import annotations

from typing import Literal

EndMode = Literal["stopped", "killed", "logged out"]

# Tailscale's ip rules: its own marked packets use the main table, and routes to its peers are in table 52.
RULES = (
    (5210, "fwmark 0x80000/0xff0000 lookup main"),
    (5230, "fwmark 0x80000/0xff0000 lookup default"),
    (5250, "fwmark 0x80000/0xff0000 unreachable"),
    (5270, "lookup 52"),
)
# Tailscale drops packets from 100.64.0.0/10 that arrive on any interface but tailscale0, including replies.
_DROP = 'ip saddr 100.64.0.0/10 iifname != "tailscale0" counter drop'
_TABLE = """
table ip filter {{
  chain ts-input {{
    iifname "lo" accept
    ip saddr 100.115.92.0/23 iifname != "tailscale0" counter return
    {drop}
    iifname "tailscale0" counter accept
  }}
  chain INPUT {{
    type filter hook input priority filter; policy accept;
    jump ts-input
  }}
}}
"""
_CLEAR = "table ip filter\ndelete table ip filter\n"


def rules_script(verb: Literal["add", "del"], ipv6: bool) -> str:
    """Return an idempotent script that adds or deletes Tailscale's ip rules."""
    lines = []
    for ip in ("ip", "ip -6")[: 2 if ipv6 else 1]:
        for pref, selector in RULES:
            lines.append(f"{ip} rule del pref {pref} 2>/dev/null || true")
            if verb == "add":
                lines.append(f"{ip} rule add pref {pref} {selector}")
    return "\n".join(lines)


def filter_script(*, drop: bool) -> str:
    """Return a script that installs Tailscale's firewall chain ts-input.

    With `drop` false, the rule that drops 100.64.0.0/10 is left out, as on a node that has the Tailscale attribute
    disable-linux-cgnat-drop-rule.
    """
    return f"nft -f - <<'END'\n{_CLEAR}{_TABLE.format(drop=_DROP if drop else '')}\nEND"


def no_filter_script() -> str:
    return f"nft -f - <<'END'\n{_CLEAR}\nEND"


def log_out_script(ipv6: bool) -> str:
    """Return a script that simulates a logout: the interface remains but loses its peers, addresses and routes."""
    lines = ["wg show tailscale0 peers | while read -r key; do wg set tailscale0 peer $key remove; done"]
    for ip in ("ip -4", "ip -6")[: 2 if ipv6 else 1]:
        lines += [f"{ip} addr flush dev tailscale0", f"{ip} route flush table 52"]
    return "\n".join(lines)
