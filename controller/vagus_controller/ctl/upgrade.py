"""`vagusctl upgrade`, which upgrades nodes one by one with the same health checks as Ansible's rollout.yml."""

from __future__ import annotations

import json
import re
import secrets
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Annotated, Any, Final

import typer

from vagus_controller.ctl.client import EXIT_FORBIDDEN, EXIT_UNREACHABLE, ApiClient, CtlError, decode
from vagus_controller.ctl.output import new_console, parse_duration
from vagus_controller.ctl.prose import print_wrapped
from vagus_controller.ctl.site_summary import MAX_ROWS, SMALL_FLEET_NODES
from vagus_controller.ctl.upgrade_steps import fetch_steps, print_outcome, print_steps
from vagus_controller.models.phrases import join_limited
from vagus_controller.models.upgrades import UpgradesView
from vagus_controller.models.views import JoiningView
from vagus_controller.upgrade import advice, health_gate
from vagus_protocol.upgrades import TRIAL_S, Action, Order, State

_POLL_INTERVAL_S: Final = 2.0
# A node polls the controller for upgrade commands every 10 s. One minute after the last poll, the controller removes
# the node from its list of upgradable nodes. If the node then stays off the list for this many seconds, its upgrade
# counts as stalled.
_STALL_TIMEOUT_S: Final = 30.0
_ORDER_TIMEOUT_S: Final = 3600.0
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
) -> None:
    """Upgrade nodes to the controller's release, one by one.

    A node that is not healthy afterwards is rolled back, and the rollout stops. First allow remote upgrades on
    each node with `sudo vagus-agent upgrade --allow-remote`.
    """
    limits = parse_duration(steady, "--steady"), parse_duration(timeout, "--timeout")
    if (steps or dismiss is not None) and (nodes or rollback or dry_run or force):
        raise CtlError("--steps and --dismiss upgrade nothing, so they take no nodes and no other options", 2)
    if dismiss is not None and not re.fullmatch(r"[a-z-]+", dismiss):
        raise CtlError("--dismiss: expected `all`, or a step that `sudo vagusctl upgrade --steps` lists", 2)
    client = context.obj.client()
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


def _listed(names: Sequence[str]) -> str:
    return ", ".join(names) if len(names) <= SMALL_FLEET_NODES else join_limited(names, MAX_ROWS)


def _echo(text: str) -> None:
    indent = " " * (len(text) - len(text.lstrip()))
    print_wrapped(new_console(), text.lstrip(), first=indent, rest=indent)


class RolloutRunner:
    """Upgrades or rolls back nodes one by one. Its methods raise `CtlError` on failure."""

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
        self._clock = clock
        self._sleep = sleep
        self._noted_incidents: set[int] = set()

    def run(self, requested: Sequence[str], *, rollback: bool = False, dry_run: bool = False) -> None:
        if wait_s := decode(self._client.request("GET", "/upgrades"), UpgradesView).complete_in_s:
            self._echo(f"The controller has just started: waiting {wait_s:.0f} s for its nodes")
            self._sleep(wait_s)
        snapshot, (version, states) = self._fetch_snapshot(), self._fetch_upgrades()
        fleet_nodes = [node["name"] for node in snapshot["fleet"]["nodes"]]
        if unknown := [name for name in requested if name not in fleet_nodes]:
            raise CtlError(f"there is no node {unknown[0]}; there are: {_listed(fleet_nodes) or 'none'}")
        names = list(requested) or fleet_nodes
        if rollback:
            queue, skipped = self._plan_rollback(names, states)
        else:
            queue, skipped = self._plan_upgrade(names, states, snapshot, version)
        if queue:
            plan = ", ".join(queue) if dry_run else _listed(queue)
            self._echo(f"{'Rolling back' if rollback else f'Upgrading to {version}'}: {plan}")
        if queue and dry_run and not rollback:
            self._check_ready(snapshot, queue)
        for number, name in enumerate(() if dry_run else queue, 1):
            self._echo(f"[{number}/{len(queue)}] {name}")
            if rollback:
                self._roll_back(name, health_gate.EMPTY_BASELINE)
            else:
                self._upgrade(name, version, queue[number - 1 :])
        if skipped:
            raise NodesLeftOut(self._explain_skipped(skipped, snapshot, rollback=rollback))
        self._echo("Dry run: nothing was changed." if dry_run else "Done." if queue else "Nothing to do.")

    def _explain_skipped(self, names: list[str], snapshot: health_gate.ApiSnapshot, *, rollback: bool) -> str:
        versions = {node["name"]: node["version"] for node in snapshot["fleet"]["nodes"]}
        if rollback:
            reason = "they run a controller or do not allow remote upgrades"
            remedies = [advice.how_to_roll_back(name, versions[name]) for name in names]
        else:
            reason = "they do not allow remote upgrades"
            joined = {node.name for node in decode(self._client.request("GET", "/joining"), JoiningView).nodes}
            remedies = [advice.how_to_upgrade(name, versions[name], joined_by_line=name in joined) for name in names]
        is_long = len(remedies) > SMALL_FLEET_NODES
        for remedy in remedies[:1] if is_long else remedies:
            self._echo(remedy)
        if is_long:
            self._echo("For another node's steps, repeat this command with its name and --dry-run.")
        return f"these nodes were left out, because {reason}: {_listed(names)}."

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
        outdated = health_gate.outdated(snapshot, names, version)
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

    def _upgrade(self, name: str, version: str, queue: list[str]) -> None:
        snapshot = self._fetch_snapshot()
        self._check_ready(snapshot, queue)
        for incident in snapshot["fleet"]["incidents"]:
            if incident["id"] not in self._noted_incidents:
                self._noted_incidents.add(incident["id"])
                text = f"a rollout of {version} goes on although this is open: {self._force}"
                self._client.request("POST", f"/incidents/{incident['id']}/note", {"text": text[:1000]})
        baseline = health_gate.make_baseline(snapshot)
        order = _new_order("upgrade")
        state = self._execute_order(name, order)
        problems = [state.error] if state.error else self._wait_until_healthy(name, version, baseline, order)
        if not problems:
            final_state = self._execute_order(name, _new_order("keep"))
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
        if (blockers := health_gate.blockers(snapshot, queue)) and not self._force:
            raise CtlError(f"no upgrade now: {'; '.join(blockers)}. Fix that first, or give --force REASON")

    def _roll_back(self, name: str, baseline: dict[str, Any]) -> State:
        self._echo("  Rolling back")
        order = _new_order("rollback")
        state = self._execute_order(name, order)
        if state.error:
            raise CtlError(f"{name} could not roll back: {state.error}")
        if problems := self._wait_until_healthy(name, state.active, baseline, order):
            raise CtlError(f"{name} is back on {state.active}, but not all is healthy: {'; '.join(problems)}")
        self._echo(f"  {name} is healthy on {state.active}")
        return state

    def _execute_order(self, name: str, order: Order) -> State:
        """Send an upgrade command to a node, wait until the node has carried it out, and return the node's state."""
        started_at = last_seen_at = self._clock()
        step = ""
        while self._clock() - last_seen_at < _STALL_TIMEOUT_S and self._clock() - started_at < _ORDER_TIMEOUT_S:
            self._resend_order(name, order)
            self._sleep(_POLL_INTERVAL_S)
            try:
                state = self._fetch_upgrades()[1].get(name)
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
            last_seen_at, step = self._clock(), state.step
        raise CtlError(
            f"{name} has not finished: see `sudo journalctl -u vagus-upgrade` there. "
            f"If it is on trial, it {_AUTO_ROLLBACK_NOTE}"
        )

    def _wait_until_healthy(self, name: str, version: str, baseline: dict[str, Any], order: Order) -> list[str]:
        """Wait for the fleet to be healthy. Return the remaining problems on timeout, or an empty list on success."""
        self._echo(f"  Waiting until the fleet has been healthy for {self._steady_s:.0f} s")
        watch = health_gate.HealthWatch(baseline, {name: version}, "", self._steady_s, self._timeout_s, self._clock())
        while True:
            self._resend_order(name, order)
            try:
                verdict = watch.evaluate(self._fetch_snapshot(), "", self._clock())
            except CtlError as error:
                verdict = watch.evaluate(None, str(error), self._clock())
            if verdict != "wait":
                return [] if verdict == "healthy" else watch.failure_reasons()
            self._sleep(_POLL_INTERVAL_S)

    def _resend_order(self, name: str, order: Order) -> None:
        """Send the upgrade command again.

        After a restart, the controller refuses commands for a node until the node has polled the controller again. This
        method therefore ignores all errors except a rejected token.
        """
        try:
            self._client.request("POST", "/upgrades", {"node": name, "id": order.id, "action": order.action})
        except CtlError as error:
            if error.code == EXIT_FORBIDDEN:
                raise

    def _fetch_upgrades(self) -> tuple[str, dict[str, State]]:
        view = decode(self._client.request("GET", "/upgrades"), UpgradesView)
        return view.version, {node.name: node.state for node in view.nodes}

    def _fetch_snapshot(self) -> health_gate.ApiSnapshot:
        return {
            resource: json.loads(self._client.request("GET", f"/{resource}"))
            for resource in ("fleet", "plans", "drills")
        }


def _new_order(action: Action) -> Order:
    return Order(id=secrets.token_hex(8), action=action)
