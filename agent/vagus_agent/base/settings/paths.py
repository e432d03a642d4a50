"""Answers questions about the configured paths."""

from __future__ import annotations

from vagus_agent.config import Config, PathConfig


def wireguard_paths(config: Config) -> list[PathConfig]:
    """Return the paths that may use WireGuard. Tailscale's path is excluded, because Tailscale manages its peers."""
    return [path for path in config.paths if config.tailscale is None or path.name != config.tailscale.path]


def offers_relay(path: PathConfig) -> bool:
    """Return whether this node offers to forward other nodes' packets on the path."""
    return path.tunnel is not None and path.tunnel.relay and path.endpoint != "" and not path.metered


def managed_paths(config: Config) -> list[PathConfig]:
    """Return the paths that vagus can filter. On other paths, a source address would not prove who sent a packet."""
    return [path for path in config.paths if path.tunnel is not None]


def is_enforcing(config: Config) -> bool:
    return config.tailscale is not None and config.tailscale.enforce_access and bool(managed_paths(config))


def only_monitors(config: Config) -> bool:
    """Return whether the node has one path, which vagus neither creates nor steers."""
    return not config.steering.enabled and len(config.paths) == 1 and config.paths[0].tunnel is None
