"""Reads the heartbeat interval and election timeout of this machine's etcd member."""

from __future__ import annotations

from vagus_agent.collectors import etcd_settings


def read(proc: str = "/proc", member: str = "", etc: str = "/etc") -> tuple[float | None, float | None]:
    """Return the heartbeat interval and the election timeout in seconds; None for a timer that is not found."""
    seconds = {key: value / 1000 for key, value in etcd_settings.find(member, proc, etc).items()}
    return seconds.get(etcd_settings.HEARTBEAT_MS), seconds.get(etcd_settings.ELECTION_MS)
