"""The faults that the simulation can inject. A schedule refers to these methods by name."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sim import settings
from sim.host import SimHost
from vagus_agent.base.kernel.entries import Route, Rule
from vagus_agent.overlay.checks import TailscaleConnection
from vagus_protocol import topics
from vagus_protocol.messages import Assignment, Desired, Relay
from vagus_protocol.signing import seal

if TYPE_CHECKING:
    from collections.abc import Callable

    from sim.agent import SimAgent
    from sim.broker import SimBroker
    from sim.controller import SimController
    from sim.etcd import SimEtcd
    from sim.network import SimNetwork
    from sim.scheduler import Scheduler


class Faults:
    scheduler: Scheduler
    network: SimNetwork
    broker: SimBroker
    etcd: SimEtcd
    agents: dict[str, SimAgent]
    hosts: dict[str, SimHost]
    clone: SimAgent | None = None
    make_clone: Callable[[str], SimAgent]
    controllers: dict[str, SimController]
    trace: Callable[[str, str], None]

    def __init__(self) -> None:
        self._forged = 1000
        self._ambushes: list[tuple[float, str, tuple[object, ...]]] = []

    # --- faults in the middle of a move ------------------------------------------------------------------------------

    def ambush(self, delay: float, kind: str, *args: object) -> None:
        """Inject the fault `kind` in the middle of the next move, `delay` seconds after a controller publishes it."""
        self._ambushes.append((delay, kind, args))

    # --- network links -----------------------------------------------------------------------------------------------

    def _change_both_ways(self, a: str, b: str, path: str, **changes: object) -> None:
        self.network.change((a, b, path), **changes)
        self.network.change((b, a, path), **changes)

    def cut(self, a: str, b: str, path: str) -> None:
        self._change_both_ways(a, b, path, cut=True)

    def cut_one_way(self, a: str, b: str, path: str) -> None:
        self.network.change((a, b, path), cut=True)

    def restore(self, a: str, b: str, path: str) -> None:
        self._change_both_ways(a, b, path, cut=False)

    def cut_everywhere(self, path: str) -> None:
        for wire in self.network.wires:
            if wire[2] == path:
                self.network.change(wire, cut=True)

    def restore_everywhere(self, path: str) -> None:
        for wire in self.network.wires:
            if wire[2] == path:
                self.network.change(wire, cut=False)

    def isolate(self, node: str) -> None:
        for wire in self.network.wires:
            if node in wire[:2]:
                self.network.change(wire, cut=True)
        self.broker.set_cut(node, True)

    def rejoin(self, node: str) -> None:
        for wire in self.network.wires:
            if node in wire[:2]:
                self.network.change(wire, cut=False)
        self.broker.set_cut(node, False)

    def split(self, *group: str) -> None:
        """Cut all paths between `group` and the other nodes, and cut `group` off from the broker."""
        for wire in self.network.wires:
            if (wire[0] in group) != (wire[1] in group):
                self.network.change(wire, cut=True)
        self.cut_broker(*group)

    def unite(self, *group: str) -> None:
        for wire in self.network.wires:
            if (wire[0] in group) != (wire[1] in group):
                self.network.change(wire, cut=False)
        self.restore_broker(*group)

    def lose(self, a: str, b: str, path: str, loss: float) -> None:
        self.network.change((a, b, path), loss=loss)

    def defect(self, a: str, b: str, path: str, kind: str) -> None:
        self.network.change((a, b, path), defect=kind)

    def slow(self, a: str, b: str, path: str, delay: float) -> None:
        self._change_both_ways(a, b, path, delay=delay)

    def relayed(self, a: str, b: str, via_relay: bool) -> None:
        """Switch the overlay between two nodes to a relay, or back to a direct connection if `via_relay` is false."""
        self._change_both_ways(a, b, "overlay", relayed=via_relay, delay=0.3 if via_relay else 0.005)
        for node, peer in ((a, b), (b, a)):
            self.agents[node].relays[peer, "overlay"] = TailscaleConnection(Relay.DERP if via_relay else Relay.DIRECT)

    def disorder(self, a: str, b: str, path: str, share: float) -> None:
        self._change_both_ways(a, b, path, reorder=share, duplicate=share)

    def refuse_access(self, a: str, b: str) -> None:
        """Set access rules under which `b` may reach `a`, but `a` may only answer."""
        self.network.refused = {(a, b)}

    def tailscaled_restarts(self, node: str) -> None:
        self.interface_gone(node, "overlay")
        self.interface_back(node, "overlay")

    def interface_gone(self, node: str, path: str) -> None:
        self._interface(node, path, False)

    def interface_back(self, node: str, path: str) -> None:
        self._interface(node, path, True)

    def _interface(self, node: str, path: str, present: bool) -> None:
        if self.network.interfaces[node, path] == present:
            return
        agent = self.agents[node]
        agent.kernel.set_interface(path, present)
        self.network.set_interface(node, path, present)
        agent.kernel_event()

    # --- the broker --------------------------------------------------------------------------------------

    def cut_broker(self, *names: str) -> None:
        for name in names:
            self.broker.set_cut(name, True)

    def restore_broker(self, *names: str) -> None:
        for name in names:
            self.broker.set_cut(name, False)

    def slow_broker(self, name: str, delay: float) -> None:
        self.broker.delay[name] = delay

    def broker_repeats(self, share: float) -> None:
        self.broker.duplicate = share

    def broker_stops(self) -> None:
        if self.broker.up:
            self.broker.stop()

    def broker_starts(self, retained: str) -> None:
        if not self.broker.up:
            self.broker.start(retained)

    def replay(self, leaf: str, position: float) -> None:
        """Publish an old message again, with the retain flag.

        Only messages whose topic ends with `leaf` are considered. `position` selects one: 0 is the oldest, and just
        under 1 is the newest.
        """
        history = [message for message in self.broker.history if message[0].endswith(leaf)]
        if history:
            topic, payload = history[int(position * len(history))]
            parsed = topics.parse(topic)
            sender = self.controllers.get(parsed.controller) if isinstance(parsed, topics.ControllerTopic) else None
            if sender is not None and not sender.is_synced:
                # A replayed controller message misleads its receivers until that controller publishes a newer message.
                # This controller is down or disconnected, so it could not correct the replay. Skip the replay.
                return
            self.trace("fault", f"replays on {topic}")
            self.broker.inject(topic, payload)

    def forge(self, node: str) -> None:
        """Publish two forged decisions that claim to be the newest: one for another node, one with a wrong key."""
        other = next(name for name in self.agents if name != node)
        for addressee, key in ((other, settings.key(other)), (node, b"?" * 32)):
            peers = self.agents[node].config.peers
            desired = Desired(
                v=1,
                fleet=settings.FLEET,
                node=addressee,
                controller="mallory",
                epoch=self._forged,
                generation=1,
                assignments={peer.name: Assignment(path="backup") for peer in peers},
            )
            self._forged += 1
            self.broker.inject(topics.node(settings.FLEET, node, "desired"), seal(desired, key))

    # --- agents ------------------------------------------------------------------------------------------

    def agent_crashes(self, node: str, reboot: bool) -> None:
        self.agents[node].crash(reboot)

    def agent_stops(self, node: str) -> None:
        self.agents[node].stop()

    def uninstall(self, node: str) -> None:
        self.hosts[node].uninstall()
        self.interface_gone(node, "backup")

    def clone_boots(self, node: str) -> None:
        if self.clone is None:
            self.clone = self.make_clone(node)
            self.clone.start()

    def nothing(self) -> None:
        """Mark the end of a period in which everything stays as broken as it is."""

    def agent_starts(self, node: str, disk: str) -> None:
        self.agents[node].start(disk)

    def agent_dies_writing(self, node: str, writes: int) -> None:
        """Crash the agent after `writes` more writes to its kernel."""
        if self.agents[node].process.running:
            self.agents[node].write_fuse.left = writes

    def agent_dies_speaking(self, node: str, outputs: int) -> None:
        """Crash the agent after `outputs` more publishes or disk writes."""
        if self.agents[node].process.running:
            self.agents[node].output_fuse.left = outputs

    def agent_freezes(self, node: str) -> None:
        self.agents[node].freeze()

    def agent_thaws(self, node: str) -> None:
        self.agents[node].thaw()

    def drift(self, node: str, kind: str) -> None:
        """Change the node's routes or rules behind the agent's back, as another program would."""
        agent = self.agents[node]
        kernel, steering = agent.kernel, agent.config.steering
        if kind == "table":
            kernel.flush_table()
        elif kind == "rule":
            kernel.delete_rules_at(steering.priority)
        else:
            kernel.put_route(Route(4, "10.99.0.77/32", 10, device="wg0"), steering.protocol)
            kernel.put_rule(Rule(4, steering.priority + 1, steering.table, protocol=steering.protocol))
        agent.kernel_event()

    def kernel_refuses(self, node: str, refuses: bool) -> None:
        agent = self.agents[node]
        if agent.kernel.refuses != refuses:
            agent.kernel.refuses = refuses
            agent.able_since = self.scheduler.now
            if not refuses:
                # A real agent retries its route changes every 30 s. Trigger that retry now instead of waiting for it.
                agent.kernel_event()

    def kernel_slow(self, node: str, seconds: float) -> None:
        self.agents[node].steering_s = seconds

    def service_deaf(self, node: str, peer: str, path: str) -> None:
        self.agents[node].deaf_services.add((peer, path))

    def service_well(self, node: str, peer: str, path: str) -> None:
        self.agents[node].deaf_services.discard((peer, path))

    def etcd_stops(self, node: str) -> None:
        self.etcd.stopped.add(node)

    def etcd_starts(self, node: str) -> None:
        self.etcd.stopped.discard(node)

    # --- controllers and operators -----------------------------------------------------------------------------------

    def controller_crashes(self, name: str) -> None:
        self.controllers[name].crash()

    def leader_crashes(self) -> None:
        for controller in self.controllers.values():
            if controller.leads:
                controller.crash()

    def controller_dies_speaking(self, name: str, outputs: int) -> None:
        """Crash the controller after `outputs` more publishes or disk writes.

        The crash may fall between the messages to the two ends of a pair.
        """
        if self.controllers[name].process.running:
            self.controllers[name].output_fuse.left = outputs

    def controller_starts(self, name: str, disk: str) -> None:
        self.controllers[name].start(disk)

    def controller_freezes(self, name: str) -> None:
        self.controllers[name].freeze()

    def controller_thaws(self, name: str) -> None:
        self.controllers[name].process.thaw()

    def clock(self, moment: str | float, *names: str) -> None:
        """Set the named controllers' wall clocks to a named moment, or shift them by a number of seconds."""
        for name in names:
            self.controllers[name].set_clock(moment)

    def command(self, action: str, *args: str) -> None:
        """Send an operator's command to every controller that believes it is the leader."""
        for controller in self.controllers.values():
            if controller.leads:
                controller.command(action, *args)
