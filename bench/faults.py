"""Inject faults into a fleet with real tunnels, broker, etcd and controller, and check what vagus reports.

Each fault starts from a healthy fleet and a controller with an empty database. The table shows the first unhealthy
verdict and its delay, the incident's title, and how many notifications a real Apprise channel delivered to a webhook,
not counting the recovery. A fault passes if both the incident and the first notification name its cause. A harmless
event, such as a restart or an election, passes if nothing is reported.

Further scenarios keep one controller running: faults that recur within 15 minutes, two faults at once, and one fault
during another. Each fault must cause exactly one notification, which names its cause.

Settings are the defaults, with two exceptions. Failback is fast, so that a run takes minutes, and the load threshold is
higher, because all nodes share one machine.

To run the matrix in parts: `--json FILE` adds each result to FILE, `--missing` skips the faults already in FILE, and
`--for S` starts no new fault after S seconds. `--table` prints the results in FILE and runs nothing.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import itertools
import json
import re
import shutil
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import table
from until import until
from vagus_lab.harness import HostSpec, Lab, TcpStream, services
from vagus_lab.harness.hosts import HERE

_HOOK_PORT = 8300
_VPS = HostSpec("vps", "frankfurt", frozenset({"broker", "controller"}))
_PIS = (("pi1", "tokyo"), ("pi2", "austin"), ("pi3", "berlin"))
_PLAIN = (_VPS, *(HostSpec(name, site) for name, site in _PIS))
_ETCD = (_VPS, *(HostSpec(name, site, frozenset({"etcd"})) for name, site in _PIS))
# Have the agents monitor the load generators ("hog" and "writer") by name, as an operator would do for processes that
# are known to be heavy.
_AGENT = {"report": {"processes": ["tailscaled", "wireguard-go", "etcd", "hog", "writer"]}}
# The faults are brief, so the channel must not wait.
_CHANNEL = {"name": "ops", "url": f"json://127.0.0.1:{_HOOK_PORT}/hook", "wait_s": 0.0}
_CONTROLLER: dict[str, Any] = {
    "failover": {"failback_hold_s": 2.0, "max_moves": 100_000, "damping": {"half_life_s": 1.0, "longest_hold_s": 2.0}},
    # Raise the load threshold. All lab hosts share one kernel, so each node reports the load of the whole lab.
    "load": {"enter_per_core": 4.0},
    "http": {"url": "https://vagus.example"},
    "notify": {"channel": [_CHANNEL]},
}
_BAD_SEVERITIES = ("warning", "critical", "unknown")
# Seconds to wait for duplicate notifications: after the incident appears, and again after the fleet recovers.
_LISTEN_S = 15.0
_LISTEN_AFTER_RECOVERY_S = 6.0
_RECOVERY_WAIT_S = 45.0
_SETTLE_S = 120.0
# Matches the fleet name and severity at the start of a notification's title.
_TITLE_PREFIX = re.compile(r"^\[[^]]*\] (?:(?:again|worse), |still )?(?:\w+: )?")


@dataclasses.dataclass(frozen=True)
class Case:
    """One fault, with functions to inject and undo it.

    `title` is a pattern for the titles of the incident and the first notification, or "" if nothing may be reported.
    `also` is a pattern for a consequence that the incident's title must mention. `within_s` is how long to wait for the
    incident. `traffic` keeps pi1 and pi2 talking, for a fault that the rare probes of an idle pair would find too late.
    """

    name: str
    do: Callable[[Lab], object]
    undo: Callable[[Lab], object]
    title: str
    also: str = ""
    etcd: bool = False
    within_s: float = 45.0
    traffic: bool = False


@dataclasses.dataclass(frozen=True)
class Scenario:
    """A sequence of faults that one controller sees without a restart.

    Each step is an action plus one title pattern per expected notification, in any order. A step that only repairs
    something has no patterns.
    """

    name: str
    steps: tuple[tuple[Callable[[Lab], object], tuple[str, ...]], ...]
    etcd: bool = False


def _restore_paths(lab: Lab) -> None:
    lab.restore("overlay")
    lab.restore("backup")


def _cut_both(lab: Lab, *names: str) -> None:
    lab.cut("overlay", *names)
    lab.cut("backup", *names)


def _partition(lab: Lab, *groups: Sequence[str], both: bool = True) -> None:
    """Split the fleet into `groups` by cutting the overlay between them. If `both` is true, cut the backup too."""
    for a, b in itertools.combinations(groups, 2):
        for pair in itertools.product(a, b):
            lab.cut("overlay", *pair)
            if both:
                lab.cut("backup", *pair)


def _reboot(lab: Lab) -> None:
    lab.kill_host("pi3")
    lab.boot_host("pi3")


def _restart_broker(lab: Lab) -> None:
    lab.kill_broker()
    lab.start_broker()


def _restart_agent(lab: Lab) -> None:
    lab.process("pi2", "agent").kill()
    lab.start_agents("pi2")


def _restart_controller(lab: Lab) -> None:
    lab.kill_controller()
    lab.start_controller()


def _start_clone(lab: Lab) -> None:
    """Start a second agent with pi2's name and key on pi3's machine."""
    settings = lab.agent_settings(lab["pi2"])
    settings["addresses"] = lab.agent_settings(lab["pi3"])["addresses"]
    settings["peers"] = [peer for peer in settings["peers"] if peer["name"] != "pi3"]
    # Give the clone its own routing table and rules, so that it does not interfere with pi3's real agent.
    steering = {"enabled": False, "table": 5181, "priority": 5181, "protocol": 119}
    settings |= {"state_dir": "/run/clone", "probe": {"port": 5199}, "steering": steering}
    target = lab["pi3"].directory / "clone.toml"
    services.write_private(target, services.to_toml(settings))
    lab["pi3"].run(["mkdir", "-p", "/run/clone"])
    lab["pi3"].spawn([*services.command("vagus-agent"), "run", "--config", str(target)], name="clone")


def _start_writers(lab: Lab) -> None:
    host = lab["pi2"]
    writer = host.directory / "bin" / "writer"
    writer.parent.mkdir(exist_ok=True)
    if not writer.exists():
        writer.symlink_to(shutil.which("dd") or "/bin/dd")
    # --foreground keeps each writer in this process group, so that killing the group stops it.
    command = f"timeout --foreground 40 {writer} if=/dev/zero of={host.directory}/w$i bs=4k count=1000000 oflag=dsync"
    host.spawn(["sh", "-c", f"i=0; while [ $i -lt 24 ]; do i=$((i+1)); {command} & done; wait"], name="writers")


def _stop_writers(lab: Lab) -> None:
    lab.process("pi2", "writers").kill()
    for file in lab["pi2"].directory.glob("w[0-9]*"):
        file.unlink()


def _leader(lab: Lab) -> str:
    return str(lab.api("/api/v1/fleet")["quorum"]["leader"])


def _etcdctl(lab: Lab, host: str, *args: str, check: bool = True) -> str:
    argv = ["etcdctl", "--endpoints", "http://127.0.0.1:2379", "--command-timeout=5s", *args]
    return str(lab[host].run(argv, check=check, env={"ETCDCTL_API": "3"}).stdout)


def _force_election(lab: Lab) -> None:
    """Cause one etcd election by making the leader hand over to another member."""
    members = lab.api("/api/v1/fleet")["quorum"]["members"]
    leader = _leader(lab)
    other = next(member["etcd"]["member_id"] for member in members if member["node"] != leader)
    _etcdctl(lab, leader, "move-leader", other)


class _LeaderFreezer:
    """Freezes etcd's leader repeatedly, to imitate a disk that takes seconds per write."""

    def __init__(self) -> None:
        self._stop = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self, lab: Lab) -> None:
        self._stop.clear()
        self._thread = threading.Thread(target=self._run, args=(lab,))
        self._thread.start()

    def _run(self, lab: Lab) -> None:
        while not self._stop.is_set():
            try:
                process = lab.process(_leader(lab) or "pi1", "etcd")
            except OSError:
                # The controller is temporarily unreachable; try again shortly.
                self._stop.wait(0.25)
                continue
            process.freeze()
            self._stop.wait(2.5)
            process.thaw()
            self._stop.wait(3.0)

    def stop(self, lab: Lab) -> None:
        self._stop.set()
        if self._thread is not None:
            self._thread.join(10)


_leader_freezer = _LeaderFreezer()


def _fill_etcd(lab: Lab) -> None:
    """Write enough data to etcd to exceed the quota that the lab's members were started with."""
    for number in range(40):
        lab["pi1"].run(
            [
                "sh",
                "-c",
                f"head -c 1000000 /dev/zero | tr '\\0' x | etcdctl --endpoints http://127.0.0.1:2379 put k{number}",
            ],
            check=False,
            env={"ETCDCTL_API": "3"},
        )


def _empty_etcd(lab: Lab) -> None:
    _etcdctl(lab, "pi1", "del", "k", "--prefix", check=False)
    status = json.loads(_etcdctl(lab, "pi1", "endpoint", "status", "-w", "json"))
    _etcdctl(lab, "pi1", "compact", str(status[0]["Status"]["header"]["revision"]), check=False)
    for name, _ in _PIS:
        _etcdctl(lab, name, "defrag", check=False)
    _etcdctl(lab, "pi1", "alarm", "disarm")


def _kill_etcd(lab: Lab, *names: str) -> None:
    for name in names:
        lab.process(name, "etcd").kill()


def _start_etcd(lab: Lab, *names: str) -> None:
    for name in names:
        lab.restart_etcd(name)


CASES = (
    Case(
        "overlay dead everywhere",
        lambda lab: lab.cut("overlay"),
        _restore_paths,
        r"^the overlay is down across the fleet$",
    ),
    Case(
        "overlay of one node dead",
        lambda lab: lab.cut("overlay", "pi1"),
        _restore_paths,
        r"^the overlay of pi1 is down",
    ),
    Case(
        "overlay of one pair dead",
        lambda lab: lab.cut("overlay", "pi1", "pi2"),
        _restore_paths,
        r"^the overlay between pi1 and pi2 is down",
    ),
    Case(
        "overlay dead one way",
        lambda lab: lab.cut("overlay", "pi1", "pi2", one_way=True),
        _restore_paths,
        r"^the overlay between pi1 and pi2 is down in one direction",
    ),
    Case(
        "overlay loses 25 % one way",
        lambda lab: lab.loss("overlay", 0.25, "pi1", "pi2", one_way=True),
        _restore_paths,
        r"^the overlay between pi1 and pi2 loses packets",
        within_s=60.0,
        traffic=True,
    ),
    Case(
        "overlay loses 20 % both ways",
        lambda lab: lab.loss("overlay", 0.2, "pi1", "pi2"),
        _restore_paths,
        r"^the overlay between pi1 and pi2 loses packets(?! in one)",
        within_s=60.0,
        traffic=True,
    ),
    Case(
        "overlay of a pair by a relay, 86 ms more",
        lambda lab: lab.degrade("pi1", "pi2", delay_s=0.086, jitter_s=0.002),
        _restore_paths,
        r"^the overlay between pi1 and pi2 goes through a relay",
    ),
    Case(
        "overlay swallows large packets one way",
        lambda lab: lab.narrow("overlay", 1000, "pi1", "pi2", one_way=True),
        _restore_paths,
        r"^the overlay between pi1 and pi2 drops large packets",
        within_s=60.0,
        traffic=True,
    ),
    Case(
        "overlay's interface gone on one node",
        lambda lab: lab.kill_overlay("pi1"),
        lambda lab: lab.restart_overlay("pi1"),
        r"^the overlay of pi1 is down",
    ),
    Case(
        "overlay parted: two nodes from the other two",
        lambda lab: _partition(lab, ("pi1", "pi2"), ("pi3", "vps"), both=False),
        _restore_paths,
        r"^the overlay between pi1, pi2 and pi3, vps is down",
    ),
    Case(
        "backup dead everywhere",
        lambda lab: lab.cut("backup"),
        _restore_paths,
        r"^the backup is down across the fleet",
        traffic=True,
    ),
    Case(
        "both paths of a pair dead",
        lambda lab: _cut_both(lab, "pi1", "pi2"),
        _restore_paths,
        r"^every path between pi1 and pi2 is down",
    ),
    Case("both paths of a node dead", lambda lab: _cut_both(lab, "pi1"), _restore_paths, r"^every path of pi1 is down"),
    Case("node frozen", lambda lab: lab["pi3"].freeze(), lambda lab: lab["pi3"].thaw(), r"^pi3 is unreachable"),
    Case(
        "node loses power", lambda lab: lab.kill_host("pi3"), lambda lab: lab.boot_host("pi3"), r"^pi3 is unreachable"
    ),
    Case("node reboots fast", _reboot, lambda lab: None, r"^pi3 (rebooted|is unreachable)"),
    Case(
        "agent killed and gone",
        lambda lab: lab.process("pi2", "agent").kill(),
        lambda lab: lab.start_agents("pi2"),
        r"^pi2 is unreachable",
    ),
    Case(
        "two agents of one name",
        _start_clone,
        lambda lab: lab.process("pi3", "clone").kill(),
        r"^pi2 is reported by two agents",
    ),
    Case("agent restarted", _restart_agent, lambda lab: None, ""),
    Case("broker restarted", _restart_broker, lambda lab: None, ""),
    Case(
        "broker gone",
        lambda lab: lab.kill_broker(),
        lambda lab: lab.start_broker(),
        r"^the controller lost its MQTT broker",
        within_s=60.0,
    ),
    Case(
        "controller's uplink cut",
        lambda lab: lab.cut_controller(),
        lambda lab: lab.cut_controller(False),
        r"^the controller lost its MQTT broker",
        within_s=60.0,
    ),
    Case("controller killed and restarted", _restart_controller, lambda lab: None, ""),
    Case(
        "CPU hog: 25 tasks on one node",
        lambda lab: lab["pi2"].hog(25, 40.0),
        lambda lab: lab.process("pi2", "hog").kill(),
        r"^load spike",
    ),
    Case("I/O hog: 24 synchronous writers", _start_writers, _stop_writers, r"^load spike"),
    # --- Faults that need a fleet with etcd. -------------------------------------------------------------------------
    Case(
        "overlay dead under etcd",
        lambda lab: lab.cut("overlay"),
        _restore_paths,
        r"^the overlay is down across the fleet",
        etcd=True,
    ),
    Case(
        "etcd member frozen",
        lambda lab: lab.process("pi2", "etcd").freeze(),
        lambda lab: lab.process("pi2", "etcd").thaw(),
        r"^etcd quorum is at risk",
        etcd=True,
    ),
    Case(
        "etcd member killed",
        lambda lab: _kill_etcd(lab, "pi2"),
        lambda lab: _start_etcd(lab, "pi2"),
        r"^etcd quorum is at risk",
        etcd=True,
    ),
    Case(
        "etcd's leader killed",
        lambda lab: _kill_etcd(lab, _leader(lab)),
        lambda lab: _start_etcd(lab, *(name for name, _ in _PIS if not lab.process(name, "etcd").alive)),
        r"^etcd quorum is at risk",
        etcd=True,
    ),
    Case(
        "two of three etcd members killed",
        lambda lab: _kill_etcd(lab, "pi1", "pi2"),
        lambda lab: _start_etcd(lab, "pi1", "pi2"),
        r"^etcd has lost quorum",
        etcd=True,
    ),
    Case(
        "etcd member cut off, a minority",
        lambda lab: _cut_both(lab, "pi1"),
        _restore_paths,
        r"^every path of pi1 is down",
        also="and etcd quorum is at risk",
        etcd=True,
    ),
    Case(
        "etcd members parted: one from two",
        lambda lab: _partition(lab, ("pi1",), ("pi2", "pi3")),
        _restore_paths,
        r"^every path between pi1 and pi2, pi3 is down",
        also="and etcd quorum is at risk",
        etcd=True,
    ),
    Case(
        "etcd members parted: each from each",
        lambda lab: _partition(lab, ("pi1",), ("pi2",), ("pi3",)),
        _restore_paths,
        r"^etcd has lost quorum, (and )?every path among pi1, pi2, pi3 is down",
        etcd=True,
    ),
    Case("etcd election by hand", _force_election, lambda lab: None, "", etcd=True),
    Case(
        "etcd leader stands still again and again, as on a slow disk",
        _leader_freezer.start,
        _leader_freezer.stop,
        r"^etcd (quorum is at risk|keeps changing its leader)",
        also="keeps changing its leader",
        etcd=True,
        within_s=60.0,
    ),
    Case("etcd's quota is full", _fill_etcd, _empty_etcd, r"NOSPACE", etcd=True),
    Case(
        "host of an etcd member frozen",
        lambda lab: lab["pi3"].freeze(),
        lambda lab: lab["pi3"].thaw(),
        r"^pi3 is unreachable",
        also="and etcd quorum is at risk",
        etcd=True,
    ),
)


_PI3_DOWN = (lambda lab: lab.kill_host("pi3"), (r"^pi3 is unreachable",))
_PI3_BACK = (lambda lab: lab.boot_host("pi3"), ())
_OVERLAY_DEAD = (lambda lab: lab.cut("overlay"), (r"^the overlay is down across the fleet",))


def _freeze_two_members(lab: Lab) -> None:
    for name in ("pi1", "pi2"):
        lab[name].freeze()


def _thaw_two_members(lab: Lab) -> None:
    for name in ("pi1", "pi2"):
        lab[name].thaw()


_QUORUM_LOST = (
    _freeze_two_members,
    (r"^etcd has lost quorum, (and )?pi[12] is unreachable", r"^pi[12] is unreachable"),
)
SCENARIOS = (
    Scenario("a node loses power, twice", (_PI3_DOWN, _PI3_BACK, _PI3_DOWN, _PI3_BACK)),
    Scenario(
        "every path of a pair dead, twice",
        2
        * (
            (lambda lab: _cut_both(lab, "pi1", "pi2"), (r"^every path between pi1 and pi2 is down",)),
            (_restore_paths, ()),
        ),
    ),
    Scenario(
        "at once: a node loses power, and a pair its overlay",
        (
            (
                lambda lab: (lab.cut("overlay", "pi1", "pi2"), lab.kill_host("pi3")),
                (r"^the overlay between pi1 and pi2 is down", r"^pi3 is unreachable"),
            ),
            (lambda lab: (_restore_paths(lab), lab.boot_host("pi3")), ()),
        ),
    ),
    Scenario(
        "a node loses power while the overlay is dead everywhere",
        (_OVERLAY_DEAD, _PI3_DOWN, _PI3_BACK, (_restore_paths, ())),
    ),
    Scenario(
        "quorum lost with two hosts while the overlay is dead, twice",
        (_OVERLAY_DEAD, *2 * (_QUORUM_LOST, (_thaw_two_members, ())), (_restore_paths, ())),
        etcd=True,
    ),
    Scenario(
        "quorum lost after a member, twice",
        (
            (lambda lab: _kill_etcd(lab, "pi1"), (r"^etcd quorum is at risk",)),
            *2
            * (
                (lambda lab: _kill_etcd(lab, "pi2"), (r"^etcd has lost quorum",)),
                (lambda lab: _start_etcd(lab, "pi2"), ()),
            ),
            (lambda lab: _start_etcd(lab, "pi1"), ()),
        ),
        etcd=True,
    ),
)


ALL_CASES: tuple[Case | Scenario, ...] = (*CASES, *SCENARIOS)


@dataclasses.dataclass
class Result:
    name: str
    first: str
    delay_s: float | None
    title: str
    why: str
    first_notification: str
    notices: int
    ok: bool
    once: bool


def run(cases: Sequence[Case | Scenario], quiet_s: float, end: float) -> Iterator[Result]:
    for etcd in (False, True):
        chosen = [case for case in cases if case.etcd is etcd]
        if (not chosen and not (quiet_s and etcd)) or time.monotonic() > end:
            continue
        with Lab(_ETCD if etcd else _PLAIN, agent=_AGENT, controller=_CONTROLLER) as lab:
            _start_lab(lab, etcd)
            for number, case in enumerate(chosen):
                if time.monotonic() > end:
                    break
                try:
                    _reset_controller(lab, etcd)
                    if isinstance(case, Scenario):
                        yield _run_scenario(lab, case)
                    else:
                        with TcpStream(lab, "pi1", "pi2") if case.traffic else contextlib.nullcontext():
                            yield _run_case(lab, case)
                    _wait_until_healthy(lab, etcd, 1.0)
                except TimeoutError as error:
                    # The fleet did not recover. Inject no more faults here, because the remaining damage would be
                    # blamed on the next fault.
                    left = f"; {len(chosen) - number - 1} faults were not judged on this lab, --missing does them"
                    print(f"  {case.name}: {error}{left}", file=sys.stderr, flush=True)
                    break
            if quiet_s and etcd:
                yield _run_quiet_period(lab, quiet_s)


def _start_lab(lab: Lab, etcd: bool) -> None:
    lab.start_broker()
    lab.start_agents()
    lab.start_controller()
    host = lab.host_with_role("controller")
    host.python(HERE / "webhook.py", _HOOK_PORT, host.directory / "notifications", name="hook")
    if etcd:
        lab.wait_routed()
        lab.start_etcd("--quota-backend-bytes=16000000")
    until(lambda: _is_healthy(lab, etcd), "the fleet is healthy", _SETTLE_S)


def _run_case(lab: Lab, case: Case) -> Result:
    before, started_at = len(_notification_titles(lab)), time.time()
    case.do(lab)
    deadline = time.monotonic() + (case.within_s if case.title else 20.0)
    detected = False
    while time.monotonic() < deadline:
        if case.title and not detected and any(_names_cause(case, incident["title"]) for incident in _incidents(lab)):
            detected, deadline = True, time.monotonic() + _LISTEN_S
        time.sleep(0.25)
    incidents = _incidents(lab)
    first = _first_bad_verdict(lab, started_at)
    case.undo(lab)
    with contextlib.suppress(TimeoutError):
        _wait_until_healthy(lab, case.etcd)
    time.sleep(_LISTEN_AFTER_RECOVERY_S)
    titles = _new_alert_titles(lab, before)
    first_title = titles[0] if titles else ""
    matching = next((incident for incident in incidents if _names_cause(case, incident["title"])), None)
    shown = matching or (incidents[0] if incidents else {"title": "", "why": ""})
    ok = (
        matching is not None and bool(re.search(case.title, first_title))
        if case.title
        else not incidents and not titles
    )
    once = len(titles) == 1 if case.title else not titles
    return Result(case.name, *first, shown["title"], shown["why"], first_title, len(titles), ok, once)


def _new_alert_titles(lab: Lab, before: int) -> list[str]:
    """Return the titles of the notifications, skipping the first `before` notifications and all recoveries."""
    return [
        _TITLE_PREFIX.sub("", title)
        for title in _notification_titles(lab)[before:]
        if "] over " not in title and "] resolved " not in title
    ]


def _run_scenario(lab: Lab, scenario: Scenario) -> Result:
    started_at, all_titles, ok = time.time(), [], True
    for action, wanted in scenario.steps:
        before = len(_notification_titles(lab))
        action(lab)
        if wanted:
            with contextlib.suppress(TimeoutError):
                until(
                    lambda before=before, wanted=wanted: len(_new_alert_titles(lab, before)) >= len(wanted),
                    "the expected notifications",
                    45.0,
                )
            time.sleep(_LISTEN_S)
        else:
            # Wait longer than 30 s, because vagus treats a fault that recurs within 30 s as the same outage.
            time.sleep(_RECOVERY_WAIT_S)
        titles = _new_alert_titles(lab, before)
        all_titles += titles
        ok = ok and _matches(titles, wanted)
    wanted_total = sum(len(wanted) for _, wanted in scenario.steps)
    first = _first_bad_verdict(lab, started_at)
    return Result(
        scenario.name,
        *first,
        "; ".join(all_titles),
        "",
        "; ".join(all_titles),
        len(all_titles),
        ok,
        len(all_titles) == wanted_total,
    )


def _matches(titles: Sequence[str], patterns: Sequence[str]) -> bool:
    """Return whether the titles match the patterns one to one, in any order."""
    return len(titles) == len(patterns) and any(
        all(re.search(pattern, title) for pattern, title in zip(patterns, order, strict=True))
        for order in itertools.permutations(titles)
    )


def _names_cause(case: Case, title: str) -> bool:
    return bool(case.title and re.search(case.title, title) and re.search(case.also, title))


def _run_quiet_period(lab: Lab, seconds: float) -> Result:
    _reset_controller(lab, True)
    before, started_at = len(_notification_titles(lab)), time.time()
    time.sleep(seconds)
    titles = _notification_titles(lab)[before:]
    name = f"nothing, for {seconds / 60:.0f} min"
    return Result(
        name,
        *_first_bad_verdict(lab, started_at),
        "; ".join(titles),
        "",
        "; ".join(titles),
        len(titles),
        not titles,
        not titles,
    )


def _reset_controller(lab: Lab, etcd: bool) -> None:
    """Wait until the fleet is healthy, then restart the controller with an empty database."""
    _wait_until_healthy(lab, etcd)
    lab.kill_controller()
    for file in (lab.host_with_role("controller").directory / "controller").glob("vagus*.db*"):
        file.unlink()
    lab.start_controller()
    until(lambda: _is_healthy(lab, etcd) and not _incidents(lab), "the new controller is healthy", _SETTLE_S)


def _wait_until_healthy(lab: Lab, etcd: bool, within_s: float = _SETTLE_S) -> None:
    until(lambda: _is_healthy(lab, etcd), "the fleet is healthy again", within_s)


def _is_healthy(lab: Lab, etcd: bool) -> bool:
    fleet = lab.api("/api/v1/fleet")
    agents = {host.name for host in lab.hosts.values() if host.agent}
    fresh = {node["name"] for node in fleet["nodes"] if node["liveness"]["state"] in ("fresh", "rebooted")}
    paths = [path for pair in fleet["pairs"] for path in pair["paths"]]
    return (
        fleet["observer"]["state"] == "connected"
        and fresh >= agents
        and len(paths) == len(agents) * (len(agents) - 1)
        and all(path["verdict"]["state"] == "up" for path in paths)
        and all(set(pair["observed"]) == {"overlay"} for pair in fleet["pairs"])
        and (
            not etcd
            or (fleet["quorum"]["verdict"]["state"], fleet["quorum"]["verdict"]["severity"]) == ("healthy", "ok")
        )
    )


def _incidents(lab: Lab) -> list[dict[str, Any]]:
    try:
        return [incident for incident in lab.api("/api/v1/incidents") if incident["severity"] in _BAD_SEVERITIES]
    except OSError:
        return []


def _first_bad_verdict(lab: Lab, at: float) -> tuple[str, float | None]:
    """Describe the controller's first event about a problem after time `at`, and return its delay in seconds."""
    try:
        events = lab.api("/api/v1/events?limit=1000")
    except OSError:
        return "", None
    kinds = ("liveness", "link", "load", "quorum", "controller")
    verdicts = [
        event
        for event in reversed(events)
        if event["at"] >= at
        and event["source"] == "controller"
        and event["kind"] in kinds
        and event["severity"] in _BAD_SEVERITIES
    ]
    if not verdicts:
        return "", None
    state = verdicts[0]["text"].partition(":")[0]
    return f"{verdicts[0]['kind']} {verdicts[0]['subject']} {state}", verdicts[0]["at"] - at


def _notification_titles(lab: Lab) -> list[str]:
    file = lab.host_with_role("controller").directory / "notifications"
    return [json.loads(line)["title"] for line in file.read_text().splitlines()] if file.exists() else []


def _format_result(result: Result) -> str:
    delay = "" if result.delay_s is None else f" after {result.delay_s:.1f} s"
    marks = ("right" if result.ok else f"WRONG, first notification: {result.first_notification or 'nothing'}") + (
        "" if result.once else f", {result.notices} notices"
    )
    return f"{result.name}: {result.first or 'nothing'}{delay}; {result.title or 'no incident'} [{marks}]"


def _format_table(results: Sequence[Result]) -> str:
    lines = [
        "| fault | first verdict | after | root cause named | right | notices |",
        "| --- | --- | ---: | --- | --- | ---: |",
    ]
    for result in results:
        delay = "" if result.delay_s is None else f"{result.delay_s:.1f} s"
        right = "yes" if result.ok else "**no**"
        lines.append(f"| {result.name} | {result.first} | {delay} | {result.title} | {right} | {result.notices} |")
    right, once = sum(result.ok for result in results), sum(result.once for result in results)
    lines += [
        "",
        f"{len(results)} faults: the right cause first in {right}, as many notices as there should be in {once}.",
    ]
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", action="append", metavar="WORDS", help="run only faults whose name contains WORDS")
    parser.add_argument("--missing", action="store_true", help="skip the faults already in --json FILE")
    parser.add_argument(
        "--for", type=float, default=1e9, metavar="S", dest="for_s", help="start no new fault after S seconds"
    )
    parser.add_argument("--quiet", type=float, default=0.0, metavar="S", help="also run for S seconds without a fault")
    parser.add_argument("--shared", action="store_true", help="ignore load alerts, because the machine is shared")
    parser.add_argument("--json", type=Path, metavar="FILE")
    parser.add_argument("--table", action="store_true")
    options = parser.parse_args()
    saved = json.loads(options.json.read_text()) if options.json is not None and options.json.exists() else {}
    if options.shared:
        _CONTROLLER["load"] = {"enter_per_core": 100.0}
    if not options.table:
        wanted = [case for case in ALL_CASES if not options.only or any(text in case.name for text in options.only)]
        wanted = [case for case in wanted if not (options.missing and case.name in saved)]
        for result in run(wanted, options.quiet, time.monotonic() + options.for_s):
            print(f"  {_format_result(result)}", file=sys.stderr, flush=True)
            saved[result.name] = dataclasses.asdict(result)
            table.write(options.json, saved)
    order = [case.name for case in ALL_CASES]
    results = [Result(**result) for result in saved.values()]
    results.sort(key=lambda result: order.index(result.name) if result.name in order else len(order))
    print(_format_table(results))


if __name__ == "__main__":
    main()
