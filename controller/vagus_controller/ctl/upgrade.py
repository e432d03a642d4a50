"""`vagusctl upgrade`, which upgrades nodes with the same health checks as Ansible's rollout.yml."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Annotated, Any, Final

import typer

from vagus_controller.ctl.client import EXIT_UNREACHABLE, ApiClient, CtlError
from vagus_controller.ctl.output import api_client, new_console, parse_duration
from vagus_controller.ctl.prose import print_wrapped
from vagus_controller.ctl.upgrade_api import UpgradeApi, listed_nodes, new_order
from vagus_controller.ctl.upgrade_batches import BatchRunner
from vagus_controller.ctl.upgrade_steps import fetch_steps, print_outcome, print_steps
from vagus_controller.upgrade import batches, health_gate, scope
from vagus_controller.upgrade.trial import ORDER_TIMEOUT_S, STALL_TIMEOUT_S, TrialLimits
from vagus_protocol.upgrades import TRIAL_S, Order, State, is_older

_POLL_INTERVAL_S: Final = 2.0
_AUTO_ROLLBACK_NOTE: Final = f"rolls back by itself within {TRIAL_S / 60 + 1:.0f} minutes"


def upgrade(
    context: typer.Context,
    nodes: Annotated[
        list[str] | None, typer.Argument(metavar="[NODE]...", help="The nodes to upgrade, in order. Default: all.")
    ] = None,
    rollback: Annotated[bool, typer.Option("--rollback", help="Go back to each node's previous release.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the plan, and change nothing.")] = False,
    force: Annotated[
        str, typer.Option("--force", metavar="REASON", help="Start although the fleet is not healthy.")
    ] = "",
    steady: Annotated[
        str, typer.Option("--steady", metavar="DURATION", help="How long to watch each node before the next one.")
    ] = "30s",
    timeout: Annotated[
        str, typer.Option("--timeout", metavar="DURATION", help="How long to wait for a node to become healthy.")
    ] = "3m",
    steps: Annotated[bool, typer.Option("--steps", help="Only show what is left to do after an upgrade.")] = False,
    dismiss: Annotated[
        str | None,
        typer.Option(
            "--dismiss", metavar="STEP", help="Only hide one of those steps, or `all`, until the next upgrade."
        ),
    ] = None,
    cancel: Annotated[bool, typer.Option("--cancel", help="Only cancel the upgrades that wait for nodes.")] = False,
) -> None:
    """Upgrade nodes to the controller's release.

    Nodes that fail over go one by one, and monitored nodes in batches. A node that is not healthy afterwards is
    rolled back, and a bad release stops the rollout. First allow remote upgrades on each node with
    `sudo vagus-agent upgrade --allow-remote`.
    """
    limits = parse_duration(steady, "--steady"), parse_duration(timeout, "--timeout")
    if (steps or dismiss is not None) and (nodes or rollback or dry_run or force):
        raise CtlError("--steps and --dismiss upgrade nothing, so they take no nodes and no other options", 2)
    if dismiss is not None and not re.fullmatch(r"[a-z-]+", dismiss):
        raise CtlError("--dismiss: expected `all`, or a step that `sudo vagusctl upgrade --steps` lists", 2)
    if cancel and (nodes or rollback or dry_run or force or steps or dismiss):
        raise CtlError("--cancel upgrades nothing, so it takes no nodes and no other options", 2)
    client = api_client(context)
    if cancel:
        client.request("DELETE", "/upgrades/waiting")
        _echo("Nodes that missed the rollout will not upgrade when they return.")
        return
    if dismiss is not None:
        client.request("DELETE", f"/upgrades/steps/{dismiss}")
    if steps or dismiss is not None:
        print_outcome(new_console(), fetch_steps(client, wait=steps))
        return
    rollout = RolloutRunner(client, _echo, *limits, force=force.strip())
    try:
        rollout.run(list(dict.fromkeys(nodes or ())), rollback=rollback, dry_run=dry_run)
    except KeyboardInterrupt:
        _echo(f"Interrupted. Run it again to continue; otherwise a node on trial {_AUTO_ROLLBACK_NOTE}.")
        raise
    except NodesLeftOut:
        _print_remaining(client, unless=rollback or dry_run)
        raise
    _print_remaining(client, unless=rollback or dry_run)


class NodesLeftOut(CtlError):
    """The rollout has finished, but some nodes could not take part."""


def _print_remaining(client: ApiClient, *, unless: bool) -> None:
    # The rollout's own result must stand, even if the controller does not answer now.
    with suppress(CtlError):
        print_steps(new_console(), None if unless else fetch_steps(client, wait=True))


def _echo(text: str) -> None:
    indent = " " * (len(text) - len(text.lstrip()))
    print_wrapped(new_console(), text.lstrip(), first=indent, rest=indent)


class RolloutRunner:
    """Upgrades or rolls back nodes. Its methods raise `CtlError` on failure."""

    def __init__(
        self,
        client: ApiClient,
        echo: Callable[[str], None],
        steady_s: float,
        timeout_s: float,
        *,
        force: str = "",
        clock: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        self._client = client
        self._echo = echo
        self._steady_s = steady_s
        self._timeout_s = timeout_s
        self._force = force
        self._api = UpgradeApi(client, echo, clock, sleep)
        self._noted_incidents: set[int] = set()
        # The monitored nodes that run no controller.
        self._batched: set[str] = set()

    def run(self, requested: Sequence[str], *, rollback: bool = False, dry_run: bool = False) -> None:
        view = self._api.complete_view()
        snapshot, states = self._api.snapshot(), {node.name: node.state for node in view.nodes}
        controllers = {name for name, state in states.items() if state.controller}
        self._batched = {node["name"] for node in snapshot["fleet"]["nodes"] if node.get("monitored")} - controllers
        fleet_nodes = [node["name"] for node in snapshot["fleet"]["nodes"]]
        if unknown := [name for name in requested if name not in fleet_nodes]:
            raise CtlError(f"there is no node {unknown[0]}; there are: {listed_nodes(fleet_nodes) or 'none'}")
        forgetful = [] if requested or rollback else [name for name in fleet_nodes if name in view.forgetful]
        names = list(requested) or [name for name in fleet_nodes if name not in forgetful]
        version = "" if rollback else view.version
        if rollback:
            queue, skipped = self._plan_rollback(names, states)
            queue = queue if requested else self._without_older(queue, states, view.version)
        else:
            queue, skipped = self._plan_upgrade(names, states, snapshot, version)
        if queue:
            queue = queue if requested else self._batched_first(queue, states, snapshot)
            plan = ", ".join(queue) if dry_run else listed_nodes(queue)
            self._echo(f"{'Rolling back' if rollback else f'Upgrading to {version}'}: {plan}")
        if queue and not rollback:
            singles = [name for name in queue if name not in self._batched]
            self._check_ready(scope.without_nodes(snapshot, self._batched), singles)
        kept = {name for name, state in states.items() if state.active == version and not state.on_trial}
        proven = len(kept & self._batched & scope.reporting_nodes(snapshot))
        runner = BatchRunner(self._api, self._echo, TrialLimits(self._steady_s, self._timeout_s), version, proven)
        if not dry_run:
            if rollback or not requested:
                self._api.change_waiting("DELETE")
            self._run_queue(queue, version, runner)
        present = scope.reporting_nodes(snapshot) | states.keys()
        off = [name for name in skipped if name not in present] + runner.missed
        off = off if rollback else self._wait_for(off, version, dry_run=dry_run)
        problems = [
            f"{text}: {listed_nodes(nodes)}."
            for text, nodes in (
                (f"{version or 'the rollback'} failed on these nodes", runner.failed),
                ("these nodes were left out, because they are not reporting", off),
                ("these nodes were left out, because they lose each upgrade at boot", forgetful),
            )
            if nodes
        ]
        if refusing := [name for name in skipped if name in present]:
            problems.append(self._explain_skipped(refusing, rollback=rollback))
        if problems:
            raise NodesLeftOut(" Also, ".join(problems))
        self._echo("Dry run: nothing was changed." if dry_run else "Done." if queue or skipped else "Nothing to do.")

    def _batched_first(
        self, queue: list[str], states: dict[str, State], snapshot: health_gate.ApiSnapshot
    ) -> list[str]:
        """Let the monitored nodes try a release before the cluster does, after any node that is already on trial."""
        sites = {node["name"]: node["site"] for node in snapshot["fleet"]["nodes"]}
        reporting = scope.reporting_nodes(snapshot)
        # A node's last order is forgotten once it runs a new release, so a finished order means a failed attempt.
        doubtful = {name for name in queue if states[name].done or name not in reporting} | scope.faulty_nodes(snapshot)
        batched = batches.batch_order([name for name in queue if name in self._batched], sites, doubtful)
        return sorted(dict.fromkeys(batched + queue), key=lambda name: not states[name].on_trial)

    def _run_queue(self, queue: list[str], version: str, runner: BatchRunner) -> None:
        """Upgrade the nodes to `version`, or roll them back if that is empty."""
        for is_batched, group in groupby(queue, self._batched.__contains__):
            names = list(group)
            if is_batched:
                runner.run(names, queue.index(names[0]), len(queue))
                continue
            for index, name in enumerate(names):
                self._echo(f"[{queue.index(name) + 1}/{len(queue)}] {name}")
                if version:
                    self._upgrade(name, version, names[index:])
                else:
                    self._roll_back(name, health_gate.EMPTY_BASELINE)

    def _wait_for(self, off: list[str], version: str, *, dry_run: bool) -> list[str]:
        """Have the controller upgrade the monitored nodes in `off` later. Return the other nodes."""
        waiting = [name for name in off if name in self._batched]
        if not waiting or not (dry_run or self._api.change_waiting("POST", {"nodes": waiting, "version": version})):
            return off
        # The controller does not wait for a node that has used up its attempts.
        accepted = waiting if dry_run else self._api.view().waiting
        if not (waiting := [name for name in waiting if name in accepted]):
            return off
        self._echo(
            f"Not reporting: {listed_nodes(waiting)}. Each node that allows remote upgrades gets {version} when it "
            "returns. To cancel that, run `sudo vagusctl upgrade --cancel`."
        )
        return [name for name in off if name not in waiting]

    def _explain_skipped(self, names: list[str], *, rollback: bool) -> str:
        if rollback:
            reason = "they run a controller or do not allow remote upgrades"
            self._echo(f"On {listed_nodes(names)}, run `sudo vagus-agent rollback`.")
        else:
            reason = "they do not allow remote upgrades"
            self._echo(
                f"On {listed_nodes(names)}, run `sudo vagus-agent upgrade`. To let the controller upgrade a node from "
                "now on, run `sudo vagus-agent upgrade --allow-remote` there."
            )
        return f"these nodes were left out, because {reason}: {listed_nodes(names)}."

    def _plan_upgrade(
        self, names: list[str], states: dict[str, State], snapshot: health_gate.ApiSnapshot, version: str
    ) -> tuple[list[str], list[str]]:
        """Return two lists: the nodes to upgrade, in order, and the outdated nodes that refuse remote upgrades."""
        if not version:
            raise CtlError("the controller offers no release: it needs [join]; see docs/maintenance.md#upgrade")
        if snapshot["fleet"]["version"] != version:
            raise CtlError(
                f"the controller runs {snapshot['fleet']['version']} and offers {version}. Upgrade it first, in the "
                "release's folder: sudo ./install-release --release . --upgrade"
            )
        current = {node["name"] for node in snapshot["fleet"]["nodes"] if node["version"] == version} & self._batched
        outdated = [name for name in health_gate.outdated(snapshot, names, version) if name not in current]
        on_trial = [name for name in names if name in states and states[name].on_trial]
        due = {*outdated, *on_trial, *(name for name, state in states.items() if state.active != version)}
        queue = [name for name in names if name in states and name in due]
        last = [name for name in queue if states[name].controller]
        return health_gate.upgrade_order(queue, next(iter(on_trial), ""), last), [
            n for n in outdated if n not in states
        ]

    def _plan_rollback(self, names: list[str], states: dict[str, State]) -> tuple[list[str], list[str]]:
        """Return the nodes to roll back, and the nodes that must be skipped.

        A machine that runs a controller is skipped, because its previous release may not support remote upgrades.
        """
        skipped = [name for name in names if name not in states or states[name].controller]
        eligible = [name for name in names if name not in skipped]
        return [name for name in eligible if states[name].previous not in ("", states[name].active)], skipped

    def _without_older(self, queue: list[str], states: dict[str, State], version: str) -> list[str]:
        """Leave out the nodes that a rollout in batches has not reached. They would go back one release too far."""
        older = [name for name in queue if self._batched and is_older(states[name].active, version)]
        if older:
            self._echo(f"Not on {version}, and rolled back only if you name them: {listed_nodes(older)}.")
        return [name for name in queue if name not in older]

    def _upgrade(self, name: str, version: str, queue: list[str]) -> None:
        snapshot = self._fetch_snapshot()
        self._check_ready(snapshot, queue)
        for incident in snapshot["fleet"]["incidents"]:
            if incident["id"] not in self._noted_incidents:
                self._noted_incidents.add(incident["id"])
                text = f"a rollout of {version} goes on although this is open: {self._force}"
                self._client.request("POST", f"/incidents/{incident['id']}/note", {"text": text[:1000]})
        baseline = health_gate.make_baseline(snapshot)
        order = new_order("upgrade")
        state = self._execute_order(name, order)
        problems = [state.error] if state.error else self._wait_until_healthy(name, version, baseline, order)
        if not problems:
            final_state = self._execute_order(name, new_order("keep"))
            if final_state.error or final_state.active != version:
                raise CtlError(f"{name} did not keep {version}: {final_state.error or f'it has {final_state.active}'}")
            self._echo(f"  {name} is healthy on {version}")
            return
        self._echo(f"  Failed: {'; '.join(problems)}")
        if state.on_trial:
            state = self._roll_back(name, baseline)
        raise CtlError(f"{version} failed on {name}, which has {state.active} now. The nodes before it keep {version}")

    def _check_ready(self, snapshot: health_gate.ApiSnapshot, queue: list[str]) -> None:
        if reason := health_gate.observer_problem(snapshot):
            raise CtlError(f"no upgrade now: {reason}")
        if queue and (blockers := health_gate.blockers(snapshot, queue)) and not self._force:
            raise CtlError(f"no upgrade now: {'; '.join(blockers)}. Fix that first, or give --force REASON")

    def _roll_back(self, name: str, baseline: dict[str, Any]) -> State:
        self._echo("  Rolling back")
        order = new_order("rollback")
        state = self._execute_order(name, order)
        if state.error:
            raise CtlError(f"{name} could not roll back: {state.error}")
        if problems := self._wait_until_healthy(name, state.active, baseline, order):
            raise CtlError(f"{name} is back on {state.active}, but not all is healthy: {'; '.join(problems)}")
        self._echo(f"  {name} is healthy on {state.active}")
        return state

    def _execute_order(self, name: str, order: Order) -> State:
        """Send an upgrade command to a node, wait until the node has carried it out, and return the node's state."""
        started_at = last_seen_at = self._api.clock()
        step = ""
        while self._api.clock() - last_seen_at < STALL_TIMEOUT_S and self._api.clock() - started_at < ORDER_TIMEOUT_S:
            self._api.send_order(name, order)
            self._api.sleep(_POLL_INTERVAL_S)
            try:
                state = next((node.state for node in self._api.view().nodes if node.name == name), None)
            except CtlError as error:
                if error.code != EXIT_UNREACHABLE:
                    raise
                continue
            if state is None:
                continue
            if state.done == order.id:
                return state
            if state.step not in ("", step):
                self._echo(f"  {state.step}")
            last_seen_at, step = self._api.clock(), state.step
        raise CtlError(
            f"{name} has not finished: see `sudo journalctl -u vagus-upgrade` there. "
            f"If it is on trial, it {_AUTO_ROLLBACK_NOTE}"
        )

    def _wait_until_healthy(self, name: str, version: str, baseline: dict[str, Any], order: Order) -> list[str]:
        """Wait for the fleet to be healthy. Return the remaining problems on timeout, or an empty list on success."""
        self._echo(f"  Waiting until the fleet has been healthy for {self._steady_s:.0f} s")
        watch = health_gate.HealthWatch(
            baseline, {name: version}, "", self._steady_s, self._timeout_s, self._api.clock()
        )
        while True:
            self._api.send_order(name, order)
            try:
                verdict = watch.evaluate(self._fetch_snapshot(), "", self._api.clock())
            except CtlError as error:
                verdict = watch.evaluate(None, str(error), self._api.clock())
            if verdict != "wait":
                return [] if verdict == "healthy" else watch.failure_reasons()
            self._api.sleep(_POLL_INTERVAL_S)

    def _fetch_snapshot(self) -> health_gate.ApiSnapshot:
        return scope.without_nodes(self._api.snapshot(), self._batched)
