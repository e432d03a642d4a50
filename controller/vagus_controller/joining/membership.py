"""Adds and removes nodes while the controller runs. Each change goes to both the node registry and the engine."""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic

from vagus_controller.core.engine import Engine
from vagus_controller.core.fleet.rosters import Rosters
from vagus_controller.core.moves.checks import is_silent
from vagus_controller.joining.joiner import FleetHooks, Joiner
from vagus_controller.joining.kinds import BackupUse
from vagus_controller.joining.progress import LEFT_OUT, JoinProgress, measure
from vagus_controller.joining.replica import has_standby
from vagus_controller.joining.shared_joiner import SharedJoiner
from vagus_controller.models.records import Refused
from vagus_controller.models.views import JoiningView, LineView
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_protocol.codec import MAX_LINKS


class FleetMembership:
    """Adds and removes nodes for the API. `restart` asks the daemon to restart after a node was removed."""

    def __init__(
        self,
        engine: Engine,
        joiner: Joiner,
        restart: Callable[[], None],
        shared: SharedJoiner | None = None,
    ) -> None:
        self._engine = engine
        self._joiner = joiner
        self._restart = restart
        self._shared = shared
        if shared is not None:
            shared.on_joined = self._on_joined
        self._update_records()

    def _update_records(self) -> None:
        self._engine.set_key_salts(self._joiner.key_salts)
        self._engine.rosters.set_records((self._shared or self._joiner).records)

    def _on_joined(self, name: str) -> None:
        self._engine.add(name)
        self._update_records()

    def joining(self) -> JoiningView:
        return self._joiner.joining()

    def add(
        self, name: str, site: str, endpoint: str, *, again: bool, who: str, monitored: bool | None = None
    ) -> LineView:
        line = self._joiner.add(name, site, endpoint, again=again, who=who, monitored=monitored)
        self._engine.set_key_salts(self._joiner.key_salts)
        self._engine.add(name)
        return line

    def set_failover(self, name: str, *, enabled: bool, who: str) -> LineView:
        return self._joiner.set_failover(name, enabled=enabled, who=who)

    def remove(self, name: str, *, who: str) -> None:
        leadership = self._engine.leadership
        if not leadership.leads and not has_standby(self._engine.config):
            raise Refused(
                f"only the leader can change the roster, and this controller is on standby: {leadership.reason}"
            )
        self._joiner.remove(name, who=who)
        self._remove_and_restart(name)

    def tick(self, now: float) -> None:
        """Expire old join commands, and apply the node additions and removals that other controllers made."""
        self._joiner.tick(now)
        added, removed = self._joiner.pop_adopted()
        self._update_records()
        for name in added:
            self._engine.add(name)
        for name in sorted(removed):
            self._engine.outbox.decision("vagus", "remove node", name, "another controller removed it")
            self._remove_and_restart(name)

    def _remove_and_restart(self, name: str) -> None:
        self._engine.remove(name)
        # Many components hold state about the node. Restart the controller to clear all of that state. The restart does
        # not move any traffic.
        self._restart()

    def absent_nodes(self) -> dict[str, tuple[str, ...]]:
        """Return the service addresses of each node that is not reporting."""
        all_nodes = {node.name: node.addresses for node in self._joiner.joining().nodes}
        all_nodes |= {member.name: member.addresses for member in self._engine.rosters.members}
        nodes, now = self._engine.fleet.nodes, monotonic()
        reporting = {
            name for name, state in nodes.items() if state.report_at and not is_silent(self._engine.fleet, name, now)
        }
        return {name: addresses for name, addresses in all_nodes.items() if name not in reporting}


def fleet_hooks(engine: Callable[[], Engine], snapshot: Callable[[], EngineSnapshot]) -> FleetHooks:
    """Return the callbacks through which the `Joiner` queries the fleet.

    `engine` is a function that returns the engine, because the engine is created after the `Joiner`.
    """
    return FleetHooks(
        lambda: known_names(engine()),
        lambda: _used_addresses(engine()),
        lambda node: _join_progress(engine(), snapshot, node),
        lambda node: backup_use(engine().rosters, node),
    )


def known_names(engine: Engine) -> set[str]:
    """Return the names of this controller and of all nodes in the fleet."""
    return {engine.config.name, *engine.fleet.nodes} - engine.removed


def backup_use(rosters: Rosters, node: str) -> BackupUse:
    """Return the current use of the backup, as it concerns `node`, which wants to fail over."""
    tunnels = {member.name: member.tunnels for member in rosters.members if member.tunnels}
    spare = rosters.peers.mesh.spare_links
    # The node needs a Tailscale link to each node of the mesh, and a second link to each that has a tunnel.
    needed = {name: 1 + (name in tunnels) for name in spare if name != node}
    in_use = node in spare
    return BackupUse(
        nodes=tunnels.keys(),
        relays=[name for name, own in tunnels.items() if any(tunnel.relay for tunnel in own.values())],
        has_links=sum(needed.values()) <= MAX_LINKS and all(spare[name] + in_use >= needed[name] for name in needed),
    )


def _used_addresses(engine: Engine) -> set[str]:
    presences = (state.presence for state in engine.fleet.nodes.values())
    addresses = {address for presence in presences if presence is not None for address in presence.addresses}
    for member in engine.rosters.members:
        addresses.update(member.addresses, *member.paths.values())
    return addresses


def _join_progress(engine: Engine, take_snapshot: Callable[[], EngineSnapshot], node: str) -> JoinProgress:
    state = engine.fleet.nodes.get(node)
    members = {member.name: member for member in engine.rosters.listed_for(node)}
    if state is None or state.report_at is None or node not in members:
        return JoinProgress()
    snapshot = take_snapshot()
    pairs = [snapshot.pair(pair) for pair in engine.fleet.pairs_of(node)]
    progress = measure(node, pairs, members)
    if engine.rosters.peers.is_left_out(node):
        return progress._replace(problems=(LEFT_OUT, *progress.problems))
    return progress
