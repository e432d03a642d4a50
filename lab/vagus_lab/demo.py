"""The demo: builds a fleet in the lab, cuts its overlay under load, and then offers a prompt to inject faults.

scripts/demo runs this file. Without root, or with --local, scripts/demo runs `vagus-demo` instead, which needs no
Debian packages.

The exit status depends on whether each step succeeded, not on how long the steps took. Durations are only printed, and
the timeouts are generous. A busy machine therefore makes the demo slower, but does not make it fail.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import json
import math
import os
import signal
import socket
import sys
import textwrap
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from vagus_demo.settings import give_consent
from vagus_demo.stall import StallReporter
from vagus_lab.copies import (
    ETCD_PEER_PORT,
    DatagramCounts,
    copies_match,
    copy_reports,
    count_datagrams,
    queue_overflows,
)
from vagus_lab.fleet import HistorySince, pair_name
from vagus_lab.harness import HostSpec, Lab, LabError
from vagus_lab.harness.faults import FAULTS, ROUTER_FAULTS, inject_fault
from vagus_lab.harness.homes import HomesLab
from vagus_lab.harness.measure import EtcdWatch, TcpStream, UdpStream
from vagus_lab.harness.routers import CARRIER_GRADE, RouterSpec
from vagus_lab.polling import DEFAULT_TIMEOUT_S, PollTimeout, until

T = TypeVar("T")

HOSTS = (
    HostSpec("frankfurt-vps", "frankfurt", frozenset({"broker", "controller"})),
    HostSpec("austin-pi", "austin", frozenset({"etcd"})),
    HostSpec("austin-pi2", "austin"),
    HostSpec("berlin-pi", "berlin", frozenset({"etcd"})),
    HostSpec("tokyo-pi", "tokyo", frozenset({"etcd"})),
)
HOMES = {"austin": RouterSpec(), "berlin": RouterSpec(), "tokyo": CARRIER_GRADE}
# The expected number of pairs whose backup connects over the LAN, directly over the internet, or through a relay. The
# three relayed pairs cannot connect directly through the demo's simulated routers.
TRANSPORTS = {"lan": 1, "direct": 6, "relayed": 3}
PAIRS = sum(TRANSPORTS.values())
STREAM = ("austin-pi", "tokyo-pi")
STREAM_INTERVAL_S = 0.02
COPIES = {"always_etcd": True}
# Seconds until traffic returns to a recovered overlay. The default of 60 s is too long for someone who is watching.
FAILBACK_HOLD_S = 6.0
# Load per core that counts as a spike. This is above the default, because all lab hosts share one kernel and see each
# other's load.
SPIKE_PER_CORE = 4.0
CONTROLLER = {
    # The default flap damping would keep a pair on its backup for minutes after a second cut.
    "failover": {
        "failback_hold_s": FAILBACK_HOLD_S,
        "damping": {"half_life_s": 2.0, "longest_hold_s": FAILBACK_HOLD_S},
    },
    "load": {"enter_per_core": SPIKE_PER_CORE},
}
# The timers that k3s gives its etcd, in milliseconds.
ETCD_TIMERS = ("--heartbeat-interval=500", "--election-timeout=5000")
# Seconds to wait for a result that the demo can do without, such as a relayed path becoming a direct path.
OPTIONAL_WAIT_S = 5.0
# The busy processes are ended after the cut. This limit exceeds the timeouts of the steps until then.
LONGEST_LOAD_S = 15 * DEFAULT_TIMEOUT_S
COLUMNS = 80
ESSENTIAL_PROGRAMS = ("agent", "controller", "mosquitto", "etcd", "wireguard-overlay", "wireguard-backup")


def _wrap(text: str, first: str = "", rest: str | None = None) -> str:
    indent = first if rest is None else rest
    return textwrap.fill(text, COLUMNS - 1, initial_indent=first, subsequent_indent=indent, break_on_hyphens=False)


def _commands_help() -> str:
    """Return the help for the prompt's commands."""
    commands = {f"{name} {fault.usage}".strip(): fault.help for name, fault in {**FAULTS, **ROUTER_FAULTS}.items()}
    commands |= {
        "status": "show the fleet's status in one sentence",
        "links": "show how each pair's backup connects",
        "quit": "clean up and exit",
    }
    width = 30
    lines = []
    for usage, effect in commands.items():
        fits = len(usage) < width
        if not fits:
            lines.append(f"  {usage}")
        lines.append(_wrap(effect, f"  {usage if fits else '':{width}}", " " * (width + 2)))
    return "\n".join(lines)


INTRODUCTION = f"""\
Runs a VPS and four Pis behind three home routers in network namespaces on this
machine, with a real WireGuard overlay and backup, mosquitto and etcd.

  scripts/demo           show a failover, then offer a prompt to inject faults
  scripts/demo --once    show the failover and exit; fails if a check fails
  scripts/demo --local   run a smaller fleet that needs no root (vagus-demo)

Hosts: {", ".join(host.name for host in HOSTS)}
Homes: {", ".join(HOMES)}

Commands at the prompt:
{_commands_help()}
"""


class StepTimeout(Exception):
    """A required step of the demo did not happen in time."""


@dataclass
class DemoStep:
    name: str
    at_s: float
    took_s: float | None = None
    claim: str = ""
    held: bool | None = None
    figures: dict[str, Any] = field(default_factory=dict)


class DemoReport:
    """Prints the demo's steps as they happen, and records them for the JSON file."""

    def __init__(self) -> None:
        self.started_at = time.monotonic()
        self.steps: list[DemoStep] = []
        self._sections = 0

    def start_section(self, title: str) -> None:
        self._sections += 1
        print(f"\n{self._sections}. {title}", flush=True)

    def note(self, text: str, took_s: float | None = None, **figures: Any) -> None:
        """Print a description or a measurement, which does not affect the exit status."""
        self.steps.append(DemoStep(text, self._elapsed_s(), _rounded(took_s), figures=figures))
        print(_wrap(text, "   "), flush=True)

    def check(self, claim: str, held: bool, **figures: Any) -> None:
        """Print the result of a check. A failed check makes the demo exit with status 1."""
        self.steps.append(DemoStep("claim", self._elapsed_s(), None, claim, held, figures))
        print(_wrap(claim, "   ✓ " if held else "   ✗ FAILED: ", "     "), flush=True)

    @property
    def held(self) -> bool:
        return all(step.held is not False for step in self.steps)

    def _elapsed_s(self) -> float:
        return round(time.monotonic() - self.started_at, 3)


class DemoTraffic(NamedTuple):
    udp: UdpStream
    tcp: TcpStream
    etcd: EtcdWatch
    # Numbered datagrams to etcd's peer port, which vagus copies like etcd's own packets. etcd itself uses TCP, whose
    # retransmissions cannot tell a lost packet from a late one.
    etcd_port: UdpStream


class Baseline(NamedTuple):
    """The state before a step, with which the checks compare the state after it."""

    at: float
    leaders: set[tuple[str, int]]
    overflows: int
    history: HistorySince


def run_demo(lab: Lab, report: DemoReport, port: int) -> None:
    """Run all steps of the demo. Raise `StepTimeout` if a step does not complete."""
    _start_fleet(lab, report, port)
    with (
        UdpStream(lab, *STREAM, interval_s=STREAM_INTERVAL_S) as udp,
        TcpStream(lab, *STREAM, interval_s=STREAM_INTERVAL_S) as tcp,
        EtcdWatch(lab) as etcd,
        UdpStream(lab, *STREAM, interval_s=STREAM_INTERVAL_S, port=ETCD_PEER_PORT) as etcd_port,
    ):
        traffic = DemoTraffic(udp, tcp, etcd, etcd_port)
        report.note(f"{STREAM[0]} sends to {STREAM[1]} over TCP, and over UDP to an ordinary port and to etcd's port.")
        with _overloaded_node(lab, report):
            _cut_overlay(lab, report, traffic)
        _restore_overlay(lab, report, traffic)


def _start_fleet(lab: Lab, report: DemoReport, port: int) -> None:
    report.start_section("Start the fleet")
    report.note(
        "Four Pis in Austin, Berlin and Tokyo sit behind home routers, and a VPS runs the controller. "
        "They talk over a network that stands in for Tailscale. Three Pis run etcd with k3s' timers."
    )
    lab.start_broker()
    lab.start_agents()
    lab.start_controller(port=port)
    report.note(_page_line(lab))
    _until(
        lab,
        lambda: not _silent_nodes(lab),
        "every node to report",
        lambda: f"Silent: {', '.join(_silent_nodes(lab))}.",
        usual_s=0,
    )
    lab.wait_routed()
    lab.start_etcd(*ETCD_TIMERS)
    _until(lab, lambda: _is_protected(lab), "both paths of every pair to be proven", lambda: _describe_unprotected(lab))
    with contextlib.suppress(StepTimeout):
        _until(lab, lambda: _transports(lab) == TRANSPORTS, "the best backup paths", timeout_s=OPTIONAL_WAIT_S)
    transports = _until(lab, lambda: _transports(lab), "the controller to answer")
    report.note(
        f"vagus has built and tested a WireGuard backup for all {PAIRS} pairs of nodes, without port forwarding: "
        f"{transports.get('lan', 0)} on a LAN, {transports.get('direct', 0)} direct, "
        f"{transports.get('relayed', 0)} relayed by the VPS.",
        transports=transports,
    )
    if error := _wait_for_copies(lab):
        report.check(f"This kernel cannot copy packets ({error}), so the cut will lose some of etcd's.", False)
        return
    report.note(
        "While Tailscale does not answer, the kernel copies packets to the backup. "
        "With always_etcd, it copies etcd's packets all the time."
    )


def _cut_overlay(lab: Lab, report: DemoReport, traffic: DemoTraffic) -> None:
    report.start_section("Cut Tailscale under that load")
    _until(lab, lambda: _is_protected(lab), "both paths of every pair to be proven", lambda: _describe_unprotected(lab))
    _wait_for_copies(lab)
    before = _baseline(lab, traffic)
    cut = lab.cut("overlay")
    report.note("Tailscale now drops every packet silently. Its interfaces stay up.")
    _until(
        lab, lambda: _all_on(lab, "backup"), "every pair to move to the backup", lambda: _describe_not_on(lab, "backup")
    )
    moved = time.monotonic()
    report.check(f"All {PAIRS} pairs moved to the backup.", True)
    _check_traffic(lab, report, traffic, before)
    lost = count_datagrams(traffic.udp, before.at, moved).lost
    gap, stall = traffic.udp.gap(cut, moved), traffic.tcp.stall(cut, moved)
    report.note(
        f"Measured: the ordinary stream lost {_datagrams(lost)} and paused for {_format_duration(gap.seconds)}. "
        f"All pairs had moved after {_format_duration(moved - cut)}.",
        moved - cut,
        gap_s=gap.seconds,
        lost=lost,
        stall_s=stall.seconds,
    )
    failovers = _until(lab, lambda: _failovers(lab), "the ledger to record a failover")
    example = failovers.get("--".join(STREAM)) or next(iter(failovers.values()))
    report.note(f'vagus recorded why: "{example}".', failovers=len(failovers))


def _restore_overlay(lab: Lab, report: DemoReport, traffic: DemoTraffic) -> None:
    report.start_section("Restore Tailscale")
    report.note(f"vagus waits until Tailscale has worked for {FAILBACK_HOLD_S:.0f} s (60 s outside the demo).")
    before = _baseline(lab, traffic)
    restored = lab.restore("overlay")
    _until(
        lab,
        lambda: _all_on(lab, "overlay"),
        "every pair to return to Tailscale",
        lambda: _describe_not_on(lab, "overlay"),
    )
    took_s = time.monotonic() - restored
    report.check(f"All {PAIRS} pairs returned to Tailscale.", True)
    _check_traffic(lab, report, traffic, before)
    lost = count_datagrams(traffic.udp, before.at, restored + took_s).lost
    report.note(f"Measured: the ordinary stream lost {_datagrams(lost)}.", took_s, lost=lost)


def _baseline(lab: Lab, traffic: DemoTraffic) -> Baseline:
    history = _until(lab, lambda: HistorySince(lab), "the controller to answer")
    overflows, now = queue_overflows(lab), time.monotonic()
    return Baseline(now, _etcd_leaders(lab, traffic.etcd, now), overflows, history)


def _check_traffic(lab: Lab, report: DemoReport, traffic: DemoTraffic, before: Baseline) -> None:
    """Check that the TCP connection and etcd work now, with no reconnect, election or loss since the baseline."""
    tcp, now = traffic.tcp, time.monotonic()
    _until(lab, lambda: not tcp.alive or tcp.receipts()[-1].sent > now, "the TCP connection to carry data again")
    report.check("The TCP connection survived.", tcp.alive and tcp.connections() == 1, ended=tcp.ended())
    leaders = before.leaders | _etcd_leaders(lab, traffic.etcd, now) | traffic.etcd.leaders(before.at)
    report.check(
        "etcd kept its leader.",
        len(leaders) == 1,
        leaders=sorted(map(str, leaders)),
        failed_reads=len(traffic.etcd.failed_reads(before.at)),
    )
    counts = count_datagrams(traffic.etcd_port, before.at, now)
    overflows = queue_overflows(lab) - before.overflows
    [backup_failures] = _until(
        lab, lambda: [before.history.downs(f"{pair_name(*STREAM)}/backup")], "the list of events"
    )
    claim, held = judge_etcd_losses(counts, overflows, backup_failed=bool(backup_failures))
    report.check(claim, held, etcd_sent=counts.sent, etcd_lost=counts.lost, overflows=overflows)


def judge_etcd_losses(counts: DatagramCounts, overflows: int, *, backup_failed: bool) -> tuple[str, bool]:
    """Return the claim about the datagrams to etcd's port, and whether it holds.

    Every datagram must arrive, however late. A loss is excused only by evidence that this machine was too busy to run
    the tunnels: the kernel counted at least as many `overflows` of their queues, or the backup failed too.
    """
    if counts.lost == 0:
        return f"etcd's port lost none of {counts.sent} datagrams.", True
    claim = f"etcd's port lost {counts.lost} of {counts.sent} datagrams"
    if counts.lost <= overflows:
        return f"{claim}, but only as this busy machine dropped {overflows} packets from full queues.", True
    if backup_failed:
        return f"{claim}, but the backup failed too on this busy machine.", True
    return f"{claim}.", False


def _etcd_leaders(lab: Lab, etcd: EtcdWatch, since: float) -> set[tuple[str, int]]:
    """Wait until every etcd member has served a read after `since`. Return the leaders and terms that they reported."""
    members = {host.name for host in HOSTS if "etcd" in host.roles}

    def serving() -> set[str]:
        return {reading.member for reading in etcd.readings(since) if reading.read_s is not None and reading.leader}

    _until(lab, lambda: serving() == members, "etcd to serve reads", lambda: f"Members that do: {sorted(serving())}")
    return etcd.leaders(since)


@contextlib.contextmanager
def _overloaded_node(lab: Lab, report: DemoReport) -> Iterator[None]:
    """Overload a node until the block ends. Check that vagus reports the load before the block starts."""
    report.start_section("Overload a node")
    victim = STREAM[0]
    tasks = int(2.5 * SPIKE_PER_CORE * max(os.cpu_count() or 1, 3.2))
    report.note(f'{tasks} busy processes named "k3s" start on {victim}.')
    started_at = time.monotonic()
    # Run the busy processes at the lowest priority. A lab host gets only a share of this machine's CPU, so at normal
    # priority they would starve the host's agent and tunnels.
    hog = lab[victim].hog(tasks, LONGEST_LOAD_S, name="k3s", nice=19)
    try:
        reason = _until(lab, lambda: _spike_reason(lab, victim, tasks), f"vagus to report a load spike on {victim}")
        took_s = time.monotonic() - started_at
        # Wait briefly for the report to name "k3s" as the cause. This may never happen on a busy machine, where the
        # demo's processes get too little CPU to stand out.
        with contextlib.suppress(StepTimeout):
            reason = _until(
                lab, lambda: _spike_reason(lab, victim, math.inf), "the spike's cause", timeout_s=OPTIONAL_WAIT_S
            )
        report.check("vagus reported the load spike.", True)
        report.note(f'Its report: "{reason}".', took_s)
        if "k3s" not in reason:
            report.note("This machine is busy, so k3s got too little CPU to be named as the cause.")
        yield
    finally:
        hog.kill()


# --- Querying the controller -----------------------------------------------------------------------------------------


def _page_line(lab: Lab) -> str:
    return f"Web page: {lab.urls['controller']}  (user operator, password {lab.password})"


def _fleet(lab: Lab) -> Any:
    return lab.api("/api/v1/fleet")


def _spike_reason(lab: Lab, name: str, tasks: float) -> str:
    """Return the description of the node's load spike, or "" if there is no spike that the demo caused.

    Other work on this machine can cause a spike too. The demo counts as the cause if the description names k3s, or if
    the node reports at least `tasks` runnable tasks.
    """
    node = next(node for node in _fleet(lab)["nodes"] if node["name"] == name)
    load = node["load"]
    if load is None or load["state"] != "spike":
        return ""
    return str(load["reason"]) if "k3s" in load["reason"] or node["report"]["system"]["runnable"] >= tasks else ""


def _failovers(lab: Lab) -> dict[str, str]:
    """Return the reason that the controller recorded for each pair's latest failover."""
    entries = sorted(lab.api("/api/v1/ledger?limit=500"), key=lambda entry: entry["at"])
    return {entry["subject"]: entry["reason"] for entry in entries if entry["action"] == "failover"}


def _backups(lab: Lab) -> dict[str, list[str]]:
    """Return the pairs grouped by how their backup connects: over the LAN, directly or through a relay."""
    by_transport: dict[str, list[str]] = {}
    for pair in _fleet(lab)["pairs"]:
        by_transport.setdefault(pair["paths"][-1]["transport"], []).append(" ↔ ".join(pair["nodes"]))
    return by_transport


def _transports(lab: Lab) -> dict[str, int]:
    return {transport: len(pairs) for transport, pairs in _backups(lab).items()}


def _backup_lines(lab: Lab) -> list[str]:
    labels = {"lan": "on the LAN", "direct": "direct", "relayed": "relayed by the VPS", "": "not connected"}
    by_transport = _backups(lab)
    return [f"{pair:32}{label}" for transport, label in labels.items() for pair in by_transport.get(transport, ())]


def _is_on(pair: Any, path: str) -> bool:
    return bool(pair["observed"] == [path, path] and pair["status"] == "settled")


def _all_on(lab: Lab, path: str) -> bool:
    pairs = _fleet(lab)["pairs"]
    return len(pairs) == PAIRS and all(_is_on(pair, path) for pair in pairs)


def _describe_not_on(lab: Lab, path: str) -> str:
    pairs = (pair for pair in _fleet(lab)["pairs"] if not _is_on(pair, path))
    return " ".join(f"{pair['name']} is {pair['status']} on {pair['observed']}: {pair['reason']}." for pair in pairs)


def _is_protected(lab: Lab) -> bool:
    pairs = _fleet(lab)["pairs"]
    proven = all(path["proven"] for pair in pairs for path in pair["paths"])
    return len(pairs) == PAIRS and proven and all(_is_on(pair, "overlay") for pair in pairs)


def _describe_unprotected(lab: Lab) -> str:
    return f"{_fleet(lab)['summary']}. {_describe_not_on(lab, 'overlay')}"


def _copy_error(lab: Lab) -> str:
    """Return why the kernel refused the rules for copies, or "" if it did not."""
    return next((section.error for section in copy_reports(lab).values() if section.error), "")


def _wait_for_copies(lab: Lab) -> str:
    """Wait until both ends of the streams are ready to copy, and return "". Return the error if the kernel cannot."""
    outcome = _until(
        lab,
        lambda: _copy_error(lab) or copies_match(copy_reports(lab), *STREAM, COPIES),
        "the agents to be ready to copy packets",
        lambda: str(copy_reports(lab)),
    )
    return outcome if isinstance(outcome, str) else ""


def _until(
    lab: Lab,
    ready: Callable[[], T],
    description: str,
    details: Callable[[], str] = str,
    timeout_s: float = DEFAULT_TIMEOUT_S,
    usual_s: float = 20.0,
) -> T:
    """Poll until `ready` returns a true value, and return it. A controller that does not answer counts as not ready.

    A wait well beyond `usual_s` prints the programs' warnings. Raise `LabError` as soon as waiting cannot help.
    """
    programs = {
        f"{name} on {host.name}": process
        for host in lab.hosts.values()
        for name, process in host.processes.items()
        if name in ESSENTIAL_PROGRAMS
    }
    logs = ((name, process.log) for name, process in programs.items())
    stall = StallReporter(description, logs, lambda line: print(_wrap(line, "   "), flush=True), usual_s)

    def poll() -> T:
        for name, process in programs.items():
            if not process.alive:
                raise LabError(f"{name} exited with status {process.returncode}. Its log ends with: {process.tail(3)}")
        if stall.report_if_due():
            _check_login(lab)
        return ready()

    with contextlib.suppress(PollTimeout):
        return until(poll, description, timeout_s, every_s=0.2, ignoring=(OSError, http.client.HTTPException))
    try:
        detail = details()
    except (OSError, http.client.HTTPException) as error:
        detail = f"The controller does not answer: {error}"
    raise StepTimeout(f"Waited {timeout_s:.0f} s in vain for {description}. {detail}".strip())


def _silent_nodes(lab: Lab) -> list[str]:
    return sorted(lab.hosts.keys() - {node["name"] for node in _fleet(lab)["nodes"] if node["report"]})


def _check_login(lab: Lab) -> None:
    """Raise `LabError` if a certificate or password keeps the first silent node from logging in to the broker."""
    for name in _silent_nodes(lab)[:1]:
        command = [sys.executable, "-m", "vagus_lab.login_check", str(lab[name].directory / "agent.toml")]
        if cause := lab[name].run(command, check=False, timeout_s=DEFAULT_TIMEOUT_S).stdout.strip():
            raise LabError(f"{name} cannot log in: {cause}.")


def _format_duration(seconds: float) -> str:
    return f"{seconds * 1000:.0f} ms" if seconds < 1 else f"{seconds:.1f} s"


def _datagrams(count: int) -> str:
    return f"{count} {'datagram' if count == 1 else 'datagrams'}"


def _rounded(seconds: float | None) -> float | None:
    return None if seconds is None else round(seconds, 4)


# --- Interactive prompt ----------------------------------------------------------------------------------------------


def run_prompt(lab: Lab) -> None:
    """Read and run fault commands until `quit`, end of input or a signal."""
    print(f"\nThe fleet keeps running.\n{_page_line(lab)}")
    if not sys.stdin.isatty():
        print("Press Ctrl-C to stop.", flush=True)
        threading.Event().wait()
    print("Type help for the faults that you can inject, or quit to exit.")
    while True:
        try:
            args = input("vagus-demo> ").split()
        except EOFError:
            return
        if not args:
            continue
        if args[0] in ("quit", "exit"):
            return
        try:
            if args[0] == "help":
                print(INTRODUCTION)
            elif args[0] == "status":
                print(_wrap(_fleet(lab)["summary"]))
            elif args[0] == "links":
                print("\n".join(_backup_lines(lab)))
            else:
                inject_fault(lab, *args, available={**FAULTS, **ROUTER_FAULTS})
                print("Done. Watch the web page.")
        except (LabError, KeyError, OSError) as error:
            print(error)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="scripts/demo", description=INTRODUCTION, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--once", action="store_true", help="exit after the story, with status 1 if a check failed")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write every step's measured times")
    parser.add_argument("--local", action="store_true", help="run the smaller fleet of vagus-demo")
    parser.add_argument("--port", type=int, default=0, help="the page's port on 127.0.0.1; a free one by default")
    options = parser.parse_args(arguments)
    if options.json is not None and not options.json.parent.is_dir():
        parser.error(f"--json {options.json}: there is no directory {options.json.parent}")
    if not 0 <= options.port <= 65535:
        parser.error(f"--port {options.port}: a port is 1 to 65535")
    if options.local or os.geteuid() != 0:
        from vagus_demo.__main__ import run

        return run(port=options.port, once=options.once, json_file=options.json)
    if options.port:
        try:
            socket.create_server(("127.0.0.1", options.port)).close()
        except OSError as error:
            parser.error(f"--port {options.port}: {os.strerror(error.errno or 0)}")
    # Restore Ctrl-C handling, because a shell starts background jobs with SIGINT ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    # Also clean up on SIGTERM and when the terminal closes, unless the signal is ignored, as under nohup.
    for signum in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(signum) is not signal.SIG_IGN:
            signal.signal(signum, lambda number, _frame: sys.exit(128 + number))
    # The controller is on this machine, so a proxy from the environment must not be used.
    urllib.request.install_opener(urllib.request.build_opener(urllib.request.ProxyHandler({})))
    demo_report = DemoReport()
    print("This demo simulates a small fleet on this machine. It takes about a minute.", flush=True)
    try:
        with HomesLab(HOSTS, HOMES, agent={"copies": COPIES}, controller=CONTROLLER) as lab:
            os.environ.update(give_consent(lab.dir))
            try:
                run_demo(lab, demo_report, options.port)
            except (StepTimeout, PollTimeout, LabError) as error:
                # Print the cause last, so that the logs do not push it off the screen.
                print(lab.logs(15), file=sys.stderr)
                demo_report.check(str(error), False)
            print("\nAll checks passed." if demo_report.held else "\nA check FAILED; see ✗ above.", flush=True)
            if options.json is not None:
                report = {"held": demo_report.held, "steps": [asdict(step) for step in demo_report.steps]}
                options.json.write_text(json.dumps(report, indent=2) + "\n")
            if not options.once:
                run_prompt(lab)
    except KeyboardInterrupt:
        print("\nCleaned up.")
        return 130
    except LabError as error:
        print(f"The demo could not be built: {error}", file=sys.stderr)
        return 1
    return 0 if demo_report.held else 1


if __name__ == "__main__":
    sys.exit(main())
