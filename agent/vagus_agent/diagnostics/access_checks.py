"""The doctor's findings about the tailnet's access rules on the backup. Does no I/O."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from vagus_agent.base.settings.paths import managed_paths
from vagus_agent.config import Config
from vagus_agent.diagnostics.finding import Finding
from vagus_agent.failover.access.table import TABLE
from vagus_protocol.messages import Access, AccessState
from vagus_protocol.phrases import count, join_names

NOT_ENFORCED: Final = "access-not-enforced"
_SUBJECT: Final = "access rules"
_READ_REMEDY: Final = (
    "run `sudo systemctl enable --now vagus-netmap.socket`, or `sudo vagus-agent setup` if that unit is missing. "
    "Check that `sudo tailscale debug netmap` works. If the problem remains, upgrade vagus"
)


def check_access(config: Config, access: Access | None) -> Iterator[Finding]:
    """Yield the findings for the running agent's report. Tailscale's default policy has none."""
    if access is None:
        return
    yield from _check_state(access, join_names([path.interface for path in managed_paths(config)]))
    if access.read_error:
        text = f"the agent cannot read the tailnet's access rules, so it misses changes: {access.read_error}"
        yield Finding("problem", _SUBJECT, text, _READ_REMEDY, "access-unreadable")
    if access.unknown_rules and access.state == AccessState.ENFORCED:
        text = (
            f"vagus does not understand {count(access.unknown_rules, 'access rule')} from Tailscale. Traffic that "
            "depends on such a rule is dropped on the backup"
        )
        yield Finding("problem", _SUBJECT, text, "upgrade vagus", "access-unknown-rules")
    if unmanaged := [path.interface for path in config.paths if path.name in access.unmanaged_paths]:
        text = (
            f"the tailnet's access rules do not apply on {join_names(unmanaged)}, which vagus does not manage. Peers "
            "can reach every port there that the network itself and this node's firewall allow"
        )
        remedy = "close the same ports in that network's own rules, or in this node's firewall"
        yield Finding("note", _SUBJECT, text, remedy, "access-unmanaged")


def _check_state(access: Access, tunnels: str) -> Iterator[Finding]:
    if access.kernel_error:
        effect = (
            f"the agent has removed all peers from {tunnels}"
            if access.state == AccessState.FAILED
            else f"outdated rules may remain in the table {TABLE}"
        )
        remedy = (
            "use a kernel with nftables. After a kernel upgrade, reboot. To run the backup without the rules, set "
            "`enforce_access = false` under [tailscale] in agent.toml, or vagus_enforce_access with Ansible"
        )
        text = f"the kernel refused the access rules ({access.kernel_error}), so {effect}"
        yield Finding("problem", _SUBJECT, text, remedy, "access-failed")
    match access.state:
        case AccessState.ENFORCED:
            shields = ". Shields are up, so peers can open no connections" if access.shields_up else ""
            yield Finding("ok", _SUBJECT, f"the tailnet's access rules apply on {tunnels}{shields}")
        case AccessState.NOT_ENFORCED:
            text = f"peers can reach ports over {tunnels} that the tailnet's access rules close on this node"
            remedy = "run `sudo vagus-agent enforce-access`. With Ansible, set `vagus_enforce_access: true` instead"
            yield Finding("note", _SUBJECT, text, remedy, NOT_ENFORCED)
        case AccessState.NO_RULES:
            text = (
                f"this node has no access rules from Tailscale yet, so {tunnels} admits only vagus' own ports. "
                "Connections to this node cannot fail over"
            )
            remedy = "check that `tailscale status` shows this node as logged in. The agent then gets the rules in 15 s"
            yield Finding("problem", _SUBJECT, text, _READ_REMEDY if access.read_error else remedy, "access-no-rules")
        case AccessState.UNKNOWN:
            text = "this node has no access rules from Tailscale yet, so it is unknown whether the backup bypasses them"
            yield Finding("note", _SUBJECT, text, code="access-unknown", implied=True)
