"""Generates a schedule, which is a random list of timed faults, from a seed.

The same seed always gives the same list. To find the cause of a failure, faults can be removed from the list
("shrinking"). This works because no fault depends on another, and whatever is still broken after the last fault is
repaired.
"""

from __future__ import annotations

import random
from dataclasses import dataclass

from sim import settings


@dataclass(frozen=True)
class ScheduledFault:
    """One timed fault. `kind` names a method of `faults.Faults`, and `args` are its arguments."""

    at: float
    kind: str
    args: tuple[object, ...] = ()

    def __str__(self) -> str:
        return f"{self.kind}({', '.join(map(str, self.args))})"


@dataclass(frozen=True)
class FaultSchedule:
    """The fleet and the faults of one simulation run.

    `end_state` is one of `END_STATES` and names what stays broken after the last fault. `mode` is the controllers'
    failover mode. `opted_out` names the node whose configuration forbids automatic moves, or is "". `without` is (node,
    peer, path): the node lacks that path to the peer, although the peer has it.

    With `probed`, the link states come from real probers. With `etcd`, every node runs an etcd member. With `twins`,
    all controllers have the same name. With `adopts`, controllers keep the moves that agents made on their own.

    With `fencing`, the run tests that agents reject outdated decisions. Such a run uses only controller faults,
    replayed messages and disks restored from old copies.
    """

    seed: int
    nodes: tuple[str, ...]
    controllers: tuple[str, ...]
    probed: bool
    reflex: str
    end_state: str
    faults: tuple[ScheduledFault, ...]
    # The position of each of `faults` in the seed's full list. After shrinking, `faults` is only a subset of that list.
    fault_numbers: tuple[int, ...]
    drawn: int
    etcd: bool = False
    mode: str = "auto"
    opted_out: str = ""
    paths: tuple[str, ...] = settings.PATHS
    without: tuple[str, str, str] | None = None
    twins: bool = False
    fencing: bool = False
    adopts: bool = True
    # A calm fleet has no traffic.
    calm: bool = False
    # The node with a server that is bound to the overlay's interface, or "". Its backups drop part of its traffic.
    bound: str = ""

    @property
    def distance_s(self) -> float:
        """Extra one-way delay between all nodes, in seconds.

        Half of the schedules that use the real probing code get such a delay, to imitate a fleet that spans continents.
        """
        return (0.0, 0.07, 0.0, 0.13)[self.seed % 4] if self.probed and self.drawn else 0.0

    @property
    def event_delay_s(self) -> float:
        """Seconds by which agents delay their events, so that later messages overtake them. Usually 0."""
        return 0.05 if self.seed % 10 == 5 else 0.0

    @property
    def last_fault_at(self) -> float:
        return self.faults[-1].at if self.faults else WARM_UP_S


# Seconds for all programs to start and for one controller to become the leader.
WARM_UP_S = 7.0
_PHASE_S = 14.0
# Every `_CALM_EVERY`th schedule delays its faults by `_CALM_S` seconds, until idle agents report less often.
_CALM_EVERY = 11
_CALM_S = 40.0
_CALM_SHARE = 0.4
# In every `_BREAKDOWN_EVERY`th schedule, parts of vagus stay broken for `_BROKEN_S` seconds after the last fault.
_BREAKDOWN_EVERY = 5
_BROKEN_S = 100.0
# Every `_BOUND_EVERY`th schedule, which is such a breakdown, has a node with a bound server.
_BOUND_EVERY = 10 * _BREAKDOWN_EVERY

END_STATES = (
    *("healed",) * 6,
    *("overlay dead",) * 2,
    *("overlay impaired",) * 2,
    *("backup dead", "nobody leads", "left on trial", "leader and broker die"),
)
_DISKS = ("kept",) * 4 + ("lost", "older")


def draw(seed: int, *, probed: bool = True, only: tuple[int, ...] | None = None) -> FaultSchedule:
    """Return the schedule for `seed`. If `only` is given, keep just the faults with those numbers."""
    if probed and seed % _BREAKDOWN_EVERY == 0:
        return _draw_breakdown(seed, only)
    rng = random.Random(seed)
    nodes = settings.NODES[: 2 if rng.random() < 0.6 else 3]
    calm = rng.random() < _CALM_SHARE and probed
    controllers = settings.CONTROLLERS[: 2 if rng.random() < 0.7 else 1]
    reflex = rng.choice(("orphaned", "orphaned", "orphaned", "always", "off"))
    end_state = rng.choice(END_STATES)
    etcd = rng.random() < (0.6 if len(nodes) == 3 else 0.25)
    mode = "recommend" if rng.random() < 0.1 else "auto"
    opted_out = rng.choice(nodes) if rng.random() < 0.07 else ""
    # Choose the fleet's size and options with a separate random generator, so that these choices do not change the
    # random faults.
    shape = random.Random(f"shape {seed}")
    if shape.random() < 0.08:
        nodes = settings.NODES[: shape.choice((4, 5))]
    paths = (*settings.PATHS, settings.METERED_PATH) if shape.random() < 0.15 else settings.PATHS
    without = None
    if shape.random() < 0.06:
        without = (*shape.sample(nodes, 2), shape.choice(paths[1:]))
    twins = shape.random() < 0.15
    adopts = shape.random() < 0.85
    kinds = _KINDS
    fencing = shape.random() < 0.08 and not (opted_out or etcd) and mode == "auto"
    if fencing:
        end_state, kinds = "healed", _FENCING
    faults: list[ScheduledFault] = []
    warm_up = rng.choice((1.0, WARM_UP_S, WARM_UP_S))
    if seed % _CALM_EVERY == _CALM_EVERY - 1:
        warm_up += _CALM_S
    count = rng.randint(1, 7)
    if fencing:
        # Force a move first. Otherwise old messages would assign the same paths as new ones, and replays would be
        # harmless.
        faults.append(ScheduledFault(warm_up, "command", ("plan", settings.PATHS[1], "force")))
        count += 3
    for _ in range(count):
        faults += _draw_one(rng, nodes, controllers, paths, kinds, warm_up + rng.random() * _PHASE_S)
    for _ in range(shape.randint(1, 3) if shape.random() < 0.15 and not fencing else 0):
        wire, at = (*shape.sample(nodes, 2), shape.choice((paths[0], *paths))), warm_up + shape.random() * _PHASE_S
        faults.append(ScheduledFault(at, "defect", (*wire, shape.choice(("black-hole", "blocked")))))
        faults.append(ScheduledFault(at + shape.choice((3.0, 10.0, 25.0)), "defect", (*wire, "")))
    faults.sort(key=lambda fault: fault.at)
    fault_numbers = tuple(range(len(faults))) if only is None else only
    return FaultSchedule(
        seed,
        nodes,
        controllers,
        probed,
        reflex,
        end_state,
        tuple(faults[number] for number in fault_numbers),
        fault_numbers,
        len(faults),
        etcd,
        mode,
        opted_out,
        paths,
        without,
        twins,
        fencing,
        adopts,
        calm and not etcd,
    )


def _draw_breakdown(seed: int, only: tuple[int, ...] | None) -> FaultSchedule:
    """Return a schedule in which parts of vagus fail during an outage, and stay broken after Tailscale has returned."""
    rng = random.Random(f"breakdown {seed}")
    nodes, controller = settings.NODES[:2], settings.CONTROLLERS[0]
    steps = [("refuse_access", *rng.sample(nodes, 2))] if rng.random() < 0.4 else []
    steps.append(("cut_everywhere", "overlay"))
    for _ in range(rng.randint(1, 5)):
        node, peer = rng.sample(nodes, 2)
        choices = (
            *(("agent_stops", node), ("agent_crashes", node, False), ("agent_freezes", node), ("uninstall", node)),
            *(("agent_starts", node, "kept"), ("short run", node), ("clone_boots", node), ("broker_stops",)),
            *(("controller_crashes", controller), ("controller_freezes", controller), ("tailscaled_restarts", node)),
            *(("restore_everywhere", "overlay"), ("cut_everywhere", "backup")),
            # When tailscaled restarts on a node without an agent, its firewall drops what arrives over the backup.
            ("cut_one_way", peer, node, "backup"),
        )
        steps.append(rng.choice(choices))
    steps.append(("restore_everywhere", "overlay"))
    steps += [("cut_everywhere", "backup"), ("agent_starts", rng.choice(nodes), "kept")][: rng.randint(0, 2)]
    at, faults = WARM_UP_S, []
    for kind, *args in steps:
        if kind == "short run":
            # The agent restarts, and stops again at about the time at which vagus-fallback exits.
            faults.append(ScheduledFault(at, "agent_stops", (*args,)))
            faults.append(ScheduledFault(at + 2.0, "agent_starts", (*args, "kept")))
            at += rng.uniform(12.0, 14.0)
        faults.append(ScheduledFault(at, "agent_stops" if kind == "short run" else kind, (*args,)))
        at += rng.choice((0, 1, 4, 15, 35)) + rng.random()
    faults.append(ScheduledFault(faults[-1].at + _BROKEN_S, "nothing"))
    numbers = tuple(range(len(faults))) if only is None else only
    kept = tuple(faults[number] for number in numbers)
    calm, bound = rng.random() < 0.5, "" if seed % _BOUND_EVERY else rng.choice(nodes)
    return FaultSchedule(
        seed, nodes, (controller,), True, "orphaned", "healed", kept, numbers, len(faults), calm=calm, bound=bound
    )


def _draw_one(
    rng: random.Random,
    nodes: tuple[str, ...],
    controllers: tuple[str, ...],
    paths: tuple[str, ...],
    kinds: tuple[str, ...],
    at: float,
) -> list[ScheduledFault]:
    """Choose a random problem. Return the fault that starts it and, in most cases, a later repair."""
    duration = rng.choice((0.3, 1.0, 3.0, 6.0, 12.0)) * rng.uniform(0.5, 1.5)
    end = at + duration
    node, path = rng.choice(nodes), rng.choice(paths)
    other = rng.choice([candidate for candidate in nodes if candidate != node])
    controller = rng.choice(controllers)
    anybody = rng.choice((*nodes, *controllers))
    pair = "--".join(sorted((node, other)))
    kind = rng.choice(kinds)
    if kind == "ambush":
        # An "ambush" injects a second fault in the middle of the next move.
        hit, *undone = _draw_one(rng, nodes, controllers, paths, kinds, at)
        delay = rng.choice((0.0, 0.01, 0.03, 0.1, 1.0)) * rng.uniform(0.5, 1.5)
        inner = hit.args[1:] if hit.kind == "ambush" else (hit.kind, *hit.args)
        return [ScheduledFault(at, "ambush", (delay, *inner)), *undone]
    if kind == "cut":
        return [ScheduledFault(at, "cut", (node, other, path)), ScheduledFault(end, "restore", (node, other, path))]
    if kind == "one way":
        return [
            ScheduledFault(at, "cut_one_way", (node, other, path)),
            ScheduledFault(end, "restore", (node, other, path)),
        ]
    if kind == "path dies":
        return [ScheduledFault(at, "cut_everywhere", (path,)), ScheduledFault(end, "restore_everywhere", (path,))]
    if kind == "alone":
        return [ScheduledFault(at, "isolate", (node,)), ScheduledFault(end, "rejoin", (node,))]
    if kind == "split":
        group = tuple(candidate for candidate in nodes if rng.random() < 0.5) or (node,)
        return [ScheduledFault(at, "split", group), ScheduledFault(end, "unite", group)]
    if kind == "flap":
        period = rng.uniform(0.8, 3.0)
        count = rng.randint(3, 6)
        toggles = (("cut_everywhere", (path,)), ("restore_everywhere", (path,)))
        if rng.random() < 0.5:
            toggles = (("cut", (node, other, path)), ("restore", (node, other, path)))
        return [ScheduledFault(at + index * period, *toggles[index % 2]) for index in range(2 * count)]
    if kind == "lossy":
        loss = rng.choice((0.1, 0.3, 0.5, 0.8))
        return [
            ScheduledFault(at, "lose", (node, other, path, loss)),
            ScheduledFault(end, "lose", (node, other, path, 0.0)),
        ]
    if kind == "slow":
        return [
            ScheduledFault(at, "slow", (node, other, path, 0.3)),
            ScheduledFault(end, "slow", (node, other, path, 0.01)),
        ]
    if kind == "disorder":
        return [
            ScheduledFault(at, "disorder", (node, other, path, 0.3)),
            ScheduledFault(end, "disorder", (node, other, path, 0.0)),
        ]
    if kind == "interface":
        return [ScheduledFault(at, "interface_gone", (node, path)), ScheduledFault(end, "interface_back", (node, path))]
    if kind == "broker cut":
        clients = tuple(candidate for candidate in (*nodes, *controllers) if rng.random() < 0.5) or (anybody,)
        return [ScheduledFault(at, "cut_broker", clients), ScheduledFault(end, "restore_broker", clients)]
    if kind == "broker slow":
        delay = rng.choice((0.2, 1.0, 3.0))
        return [ScheduledFault(at, "slow_broker", (anybody, delay)), ScheduledFault(end, "slow_broker", (anybody, 0.0))]
    if kind == "broker twice":
        return [ScheduledFault(at, "broker_repeats", (0.5,)), ScheduledFault(end, "broker_repeats", (0.0,))]
    if kind == "broker restart":
        return [
            ScheduledFault(at, "broker_stops"),
            ScheduledFault(end, "broker_starts", (rng.choice(("kept", "lost", "older")),)),
        ]
    if kind == "agent crash":
        return [
            ScheduledFault(at, "agent_crashes", (node, rng.random() < 0.4)),
            ScheduledFault(end, "agent_starts", (node, rng.choice(_DISKS))),
        ]
    if kind == "agent dies":
        method = rng.choice(("agent_dies_writing", "agent_dies_speaking", "agent_dies_speaking"))
        return [
            ScheduledFault(at, method, (node, rng.randint(0, 6))),
            ScheduledFault(end, "agent_starts", (node, "kept")),
        ]
    if kind == "controller dies":
        return [
            ScheduledFault(at, "controller_dies_speaking", (controller, rng.randint(0, 8))),
            ScheduledFault(end, "controller_starts", (controller, rng.choice(_DISKS))),
        ]
    if kind == "agent restored":
        boots = rng.random() < 0.5
        return [
            ScheduledFault(at, "agent_crashes", (node, boots)),
            ScheduledFault(end, "agent_starts", (node, rng.choice(_DISKS))),
        ]
    if kind == "agent freeze":
        return [ScheduledFault(at, "agent_freezes", (node,)), ScheduledFault(end, "agent_thaws", (node,))]
    if kind == "controller crash":
        return [
            ScheduledFault(at, "controller_crashes", (controller,)),
            ScheduledFault(end, "controller_starts", (controller, rng.choice(_DISKS))),
        ]
    if kind == "leader and broker":
        # Broker and controller share a machine, so they stop together but restart at different times.
        back = at + duration * rng.random()
        return sorted(
            (
                ScheduledFault(at, "broker_stops"),
                ScheduledFault(at, "controller_crashes", (controller,)),
                ScheduledFault(back, "broker_starts", ("kept",)),
                ScheduledFault(end, "controller_starts", (controller, "kept")),
            ),
            key=lambda fault: fault.at,
        )
    if kind == "controller freeze":
        return [
            ScheduledFault(at, "controller_freezes", (controller,)),
            ScheduledFault(end, "controller_thaws", (controller,)),
        ]
    if kind == "drift":
        return [ScheduledFault(at, "drift", (node, rng.choice(("table", "rule", "foreign"))))]
    if kind == "kernel refuses":
        return [
            ScheduledFault(at, "kernel_refuses", (node, True)),
            ScheduledFault(end, "kernel_refuses", (node, False)),
        ]
    if kind == "kernel slow":
        return [
            ScheduledFault(at, "kernel_slow", (node, rng.choice((0.5, 4.0)))),
            ScheduledFault(end, "kernel_slow", (node, 0.002)),
        ]
    if kind == "service":
        return [
            ScheduledFault(at, "service_deaf", (node, other, path)),
            ScheduledFault(end, "service_well", (node, other, path)),
        ]
    if kind == "replay":
        leaf = rng.choice(("desired", "desired", ""))
        return [ScheduledFault(at, "replay", (leaf, rng.random())) for at in (at, at + duration / 2)]
    if kind == "forge":
        return [ScheduledFault(at, "forge", (node,))]
    if kind == "switchover":
        force = "force" if rng.random() < 0.4 else "ask"
        return [ScheduledFault(at, "command", ("switchover", pair, path, force))]
    if kind == "plan":
        return [ScheduledFault(at, "command", ("plan", path, rng.choice(("ask", "force"))))]
    if kind == "failback":
        return [ScheduledFault(at, "command", ("failback", pair))]
    if kind == "approve":
        return [ScheduledFault(at, "command", ("approve",)), ScheduledFault(end, "command", ("approve",))]
    if kind == "drill":
        return [ScheduledFault(at, "command", ("drill", rng.choice(("fleet", pair))))]
    if kind == "drill due":
        return [
            ScheduledFault(at, "clock", ("before a drill", *controllers)),
            ScheduledFault(end, "clock", ("right", *controllers)),
        ]
    if kind == "drill and death":
        returns = [ScheduledFault(end, "controller_starts", (candidate, "kept")) for candidate in controllers]
        return [
            ScheduledFault(at, "command", ("drill", "fleet")),
            ScheduledFault(at + duration / 2, "leader_crashes"),
            *returns,
        ]
    if kind == "drill and trouble":
        cut, restore = (
            ScheduledFault(at + duration / 4, "cut", (node, other, path)),
            ScheduledFault(end, "restore", (node, other, path)),
        )
        return [ScheduledFault(at, "command", ("drill", "fleet")), cut, restore]
    if kind == "maintenance":
        moment = rng.choice([name for name in settings.MOMENTS if "window" in name])
        into, out = (
            ScheduledFault(at, "clock", (moment, *controllers)),
            ScheduledFault(end, "clock", ("right", *controllers)),
        )
        if rng.random() < 0.5:
            return [into, out]
        start = at + (end - at) * rng.random()
        return [
            into,
            ScheduledFault(start, "cut_everywhere", (path,)),
            ScheduledFault(start + duration, "restore_everywhere", (path,)),
            out,
        ]
    if kind == "clock":
        # Only one controller's clock jumps: by seconds, by an hour, or to a named moment such as a maintenance window.
        moment = rng.choice((*settings.MOMENTS, -3.0, 3.0, -70.0, -3600.0, 3600.0))
        return [ScheduledFault(at, "clock", (moment, controller)), ScheduledFault(end, "clock", ("right", controller))]
    if kind == "etcd":
        return [ScheduledFault(at, "etcd_stops", (node,)), ScheduledFault(end, "etcd_starts", (node,))]
    if kind == "etcd dies":
        return [
            *(ScheduledFault(at, "etcd_stops", (candidate,)) for candidate in nodes),
            *(ScheduledFault(end, "etcd_starts", (candidate,)) for candidate in nodes),
        ]
    if kind == "relayed":
        return [
            ScheduledFault(at, "relayed", (node, other, True)),
            ScheduledFault(end, "relayed", (node, other, False)),
        ]
    assert kind == "pause", kind
    scope = rng.choice(("fleet", node))
    faults = [ScheduledFault(at, "command", ("pause", scope))]
    if rng.random() < 0.5:
        faults.append(ScheduledFault(end, "command", ("resume",)))
    return faults


_KINDS = (
    *("cut", "cut", "one way", "path dies", "path dies", "alone", "lossy", "slow", "disorder", "interface"),
    *("split", "flap"),
    *("broker cut", "broker cut", "broker slow", "broker twice", "broker restart"),
    *("agent crash", "agent crash", "agent dies", "agent freeze", "controller crash"),
    *(
        "controller dies",
        "controller dies",
        "controller freeze",
        "leader and broker",
        "drift",
        "kernel refuses",
        "kernel slow",
        "service",
    ),
    *("replay", "replay", "forge", "switchover", "plan", "failback", "pause", "pause", "pause"),
    *(
        "drill",
        "drill",
        "drill",
        "drill and death",
        "drill and trouble",
        "drill due",
        "drill due",
        "approve",
        "approve",
    ),
    *("maintenance", "maintenance", "maintenance", "clock", "etcd", "etcd dies", "relayed"),
    *("ambush",) * 8,
)
_FENCING = (
    *("controller crash", "controller freeze", "controller freeze", "replay", "replay", "replay", "forge"),
    *("agent restored", "agent restored", "switchover", "switchover", "plan", "failback", "pause", "clock"),
    *("ambush",) * 4,
)
