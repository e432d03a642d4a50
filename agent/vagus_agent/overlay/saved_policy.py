"""Keeps the last access rules on disk. After a reboot during an outage, tailscaled has no rules to give."""

from __future__ import annotations

import logging
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Literal

import msgspec

from vagus_agent.overlay.localapi import MAX_RESPONSE_BYTES
from vagus_agent.overlay.policy import TailnetPolicy
from vagus_protocol.json_text import from_json
from vagus_runtime import text
from vagus_runtime.json_file import write_atomically

log = logging.getLogger("vagus")


class _SavedPolicy(msgspec.Struct):
    v: Literal[1]
    policy: TailnetPolicy


class PolicyFile:
    """The file access-rules.json in the agent's state directory. All methods block."""

    def __init__(self, state_dir: str) -> None:
        self.path = Path(state_dir) / "access-rules.json"

    def load(self) -> TailnetPolicy | None:
        """Return the saved rules, or None if the file is missing, damaged or from a newer release."""
        try:
            if not self.path.exists():
                return None
            policy = from_json(text.read(self.path, MAX_RESPONSE_BYTES)[0], _SavedPolicy).policy
            _parse_addresses(policy)
        except (OSError, text.UnusableFile, msgspec.MsgspecError, ValueError) as error:
            log.error("ignoring %s: %s; waiting for the access rules from Tailscale", self.path, error)
            return None
        return policy

    def save(self, policy: TailnetPolicy) -> None:
        """Write the rules and sync them to disk. Raises OSError."""
        try:
            write_atomically(self.path, msgspec.json.encode(_SavedPolicy(1, policy)))
        except OSError:
            # The old rules may allow more than the new ones, and must not return after a reboot.
            with suppress(OSError):
                self.path.unlink()
            raise


def _parse_addresses(policy: TailnetPolicy) -> object:
    """Raise ValueError now if the policy has an invalid address, and not when the address is first used."""
    addresses = [*policy.addresses, *(address for device in policy.devices for address in device.addresses)]
    networks = [(rule.source_networks, rule.target_networks) for rule in policy.rules]
    return [*map(ip_address, addresses)], networks, policy.local_networks
