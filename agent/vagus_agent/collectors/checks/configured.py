"""Runs a check from agent.toml, once. Only root can add one, so it may have any address.

A peer's service address is checked from this node's service address, so that the check takes the same path as real
traffic. For other targets the kernel chooses the source, because a router or a NAS has no route to a service address.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from vagus_agent.collectors.checks.port import check_port
from vagus_agent.collectors.checks.run import MAX_ADDRESSES, CheckFailed, CheckRun
from vagus_agent.collectors.checks.tls import CertificateRule
from vagus_agent.config import Address, CheckConfig, Config
from vagus_protocol import checks
from vagus_protocol.checks import LOOKUPS_S, CheckTarget
from vagus_protocol.messages import CheckFailure, Service
from vagus_runtime import names

# After traffic moves to another path, the checks run at once to verify the move. These are their limits in seconds. The
# controller waits 5 s for the result. A name that has worked before is in the resolver's cache.
_URGENT_TIMEOUT_S, _URGENT_LOOKUP_S = 3.0, 0.5
_MAX_SHOWN_LENGTH: Final = 300


def target_of(check: CheckConfig) -> CheckTarget:
    url = urlsplit(check.http or f"tcp://{check.tcp}")
    path = f"{url.path or '/'}{'?' if url.query else ''}{url.query}" if check.http else ""
    return CheckTarget(url.scheme, url.hostname or "", url.port or (443 if url.scheme == "https" else 80), path)


async def run_configured(check: CheckConfig, config: Config, *, is_urgent: bool = False) -> Service:
    """This never raises."""
    target, shown = target_of(check), checks.without_secrets(check.http or check.tcp)[:_MAX_SHOWN_LENGTH]
    run = CheckRun(
        Service(name=check.name, peer=check.peer, ok=False, target=shown),
        min(check.timeout_s, _URGENT_TIMEOUT_S) if is_urgent else check.timeout_s,
        _look_up,
        lookups_s=_URGENT_LOOKUP_S if is_urgent else LOOKUPS_S,
        source_for=lambda address: _source_for(address, config),
        where=str(target),
    )
    return await run.finish(_get(target, check, run) if check.http else check_port(target, run))


async def _get(target: CheckTarget, check: CheckConfig, run: CheckRun) -> None:
    from vagus_agent.collectors.checks import web

    async with web.get(target, run, CertificateRule(check.ca_file)) as (response, _):
        if response.status != check.status:
            raise CheckFailed(CheckFailure.STATUS, f"{target} returned {response.status}, expected {check.status}")


async def _look_up(host: str) -> list[Address]:
    """This uses the last known addresses while DNS is down, because MagicDNS fails together with Tailscale."""
    return [ip_address(text) for text in await names.resolve(host, LOOKUPS_S)][:MAX_ADDRESSES]


def _source_for(target: Address, config: Config) -> Address | None:
    if not any(target in peer.addresses for peer in config.peers):
        return None
    return next((own for own in config.addresses if own.version == target.version), None)
