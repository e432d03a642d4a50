"""`vagusctl upgrade`, which upgrades nodes one by one with the same health checks as Ansible's rollout.yml."""

from __future__ import annotations

import json
import secrets
import time
from collections.abc import Callable, Sequence
from typing import Annotated, Any, Final

import typer

from vagus_controller.ctl import tables
from vagus_controller.ctl.client import NOT_ALLOWED, UNREACHABLE, Client, CtlError, decode
from vagus_controller.ctl.output import seconds_of
from vagus_controller.models.upgrades import UpgradesView
from vagus_controller.upgrade import health_gate
from vagus_protocol.upgrades import TRIAL_S, Action, Order, State

_EVERY_S: Final = 2.0
# Seconds without news from a node before its upgrade counts as stalled. A node polls for orders every 10 s, and the
# controller forgets it after a minute.
_SILENT_S: Final = 30.0
_WORK_S: Final = 3600.0
_BY_ITSELF: Final = f"rolls back by itself within {TRIAL_S / 60 + 1:.0f} minutes"


def upgrade(
    context: typer.Context,
    nodes: Annotated[
        list[str] | None, typer.Argument(metavar="[NODE]...", help="In this order; all nodes if left out.")
    ] = None,
    rollback: Annotated[bool, typer.Option("--rollback", help="Go back to each node's previous release.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the plan, and change nothing.")] = False,
    force: Annotated[
        str, typer.Option("--force", metavar="REASON", help="Start although the fleet is not healthy.")
    ] = "",
    steady: Annotated[str, typer.Option("--steady", help="How long each node must stay healthy.")] = "30s",
    timeout: Annotated[str, typer.Option("--timeout", help="By when it must be healthy.")] = "3m",
) -> None:
    """Upgrade nodes to the controller's release, one by one.

    A node that is not healthy afterwards is rolled back, and the rollout stops. Each node must have allowed this:
    vagus-agent upgrade --allow-remote.
    """
    limits = seconds_of(steady, "--steady"), seconds_of(timeout, "--timeout")
    rollout = Rollout(context.obj.client(), _say, *limits, force=force.strip())
    try:
        rollout.run(list(dict.fromkeys(nodes or ())), rollback=rollback, dry_run=dry_run)
    except KeyboardInterrupt:
        _say(f"Interrupted. Run it again to continue; otherwise a node on trial {_BY_ITSELF}.")
        raise


def _say(text: str) -> None:
    typer.echo(tables.text(text).plain)


class Rollout:
    """Upgrades or rolls back nodes one by one. Its methods raise `CtlError` on failure."""

    def __init__(
        self,
        client: Client,
        say: Callable[[str], None],
        steady_s: float,
        timeout_s: float,
        *,
        force: str = "",
        clock: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        self._client = client
        self._say = say
        self._steady_s = steady_s
        self._timeout_s = timeout_s
        self._force = force
        self._clock = clock
        self._sleep = sleep
        self._noted: set[int] = set()

    def run(self, named: Sequence[str], *, rollback: bool = False, dry_run: bool = False) -> None:
        if wait_s := decode(self._client.ask("GET", "/upgrades"), UpgradesView).complete_in_s:
            self._say(f"The controller has just started: waiting {wait_s:.0f} s for its nodes")
            self._sleep(wait_s)
        picture, (version, states) = self._picture(), self._offered()
        known = [node["name"] for node in picture["fleet"]["nodes"]]
        if unknown := [name for name in named if name not in known]:
            raise CtlError(f"there is no node {unknown[0]}; there are: {', '.join(known) or 'none'}")
        names = list(named) or known
        if rollback:
            queue, left = self._to_roll_back(names, states)
        else:
            queue, left = self._to_upgrade(names, states, picture, version)
        if queue:
            self._say(f"{'Rolling back' if rollback else f'Upgrading to {version}'}: {', '.join(queue)}")
        if queue and dry_run and not rollback:
            self._check_fit(picture, queue)
        for number, name in enumerate(() if dry_run else queue, 1):
            self._say(f"[{number}/{len(queue)}] {name}")
            if rollback:
                self._roll_back(name, health_gate.NOTHING)
            else:
                self._upgrade(name, version, queue[number - 1 :])
        if left:
            command = "rollback" if rollback else "upgrade"
            why = "runs a controller, or does not ask for orders" if rollback else "does not ask for orders"
            raise CtlError(
                f"left out, because it {why}: {', '.join(left)}. Run `vagus-agent {command}` there; "
                "`vagus-agent upgrade --allow-remote` allows orders"
            )
        self._say("Dry run: nothing was changed." if dry_run else "Done." if queue else "Nothing to do.")

    def _to_upgrade(
        self, names: list[str], states: dict[str, State], picture: health_gate.Picture, version: str
    ) -> tuple[list[str], list[str]]:
        """Return the nodes to upgrade in order, and the outdated nodes that do not accept remote upgrades."""
        if not version:
            raise CtlError("the controller offers no release: it needs [join]; see docs/maintenance.md#upgrade")
        if picture["fleet"]["version"] != version:
            raise CtlError(
                f"the controller runs {picture['fleet']['version']} and offers {version}. Upgrade it first, in the "
                "release's folder: ./install-release --release . --upgrade"
            )
        outdated = health_gate.outdated(picture, names, version)
        on_trial = [name for name in names if name in states and states[name].on_trial]
        due = {*outdated, *on_trial, *(name for name, state in states.items() if state.active != version)}
        queue = [name for name in names if name in states and name in due]
        last = [name for name in queue if states[name].controller]
        return health_gate.order(queue, next(iter(on_trial), ""), last), [n for n in outdated if n not in states]

    def _to_roll_back(self, names: list[str], states: dict[str, State]) -> tuple[list[str], list[str]]:
        """Return the nodes to roll back, and the nodes that must be skipped.

        A controller's machine is skipped, because the previous release may not support upgrade orders.
        """
        left = [name for name in names if name not in states or states[name].controller]
        able = [name for name in names if name not in left]
        return [name for name in able if states[name].previous not in ("", states[name].active)], left

    def _upgrade(self, name: str, version: str, queue: list[str]) -> None:
        picture = self._picture()
        self._check_fit(picture, queue)
        for incident in picture["fleet"]["incidents"]:
            if incident["id"] not in self._noted:
                self._noted.add(incident["id"])
                text = f"a rollout of {version} goes on although this is open: {self._force}"
                self._client.ask("POST", f"/incidents/{incident['id']}/note", {"text": text[:1000]})
        before = health_gate.portrait(picture)
        order = _new("upgrade")
        state = self._carry_out(name, order)
        why = [state.error] if state.error else self._watch(name, version, before, order)
        if not why:
            kept = self._carry_out(name, _new("keep"))
            if kept.error or kept.active != version:
                raise CtlError(f"{name} did not keep {version}: {kept.error or f'it has {kept.active}'}")
            self._say(f"  {name} is healthy on {version}")
            return
        self._say(f"  Failed: {'; '.join(why)}")
        if state.on_trial:
            state = self._roll_back(name, before)
        raise CtlError(f"{version} failed on {name}, which has {state.active} now. The nodes before it keep {version}")

    def _check_fit(self, picture: health_gate.Picture, queue: list[str]) -> None:
        if doubt := health_gate.doubt(picture):
            raise CtlError(f"no upgrade now: {doubt}")
        if (found := health_gate.hindrances(picture, queue)) and not self._force:
            raise CtlError(f"no upgrade now: {'; '.join(found)}. Fix that first, or give --force REASON")

    def _roll_back(self, name: str, before: dict[str, Any]) -> State:
        self._say("  Rolling back")
        order = _new("rollback")
        state = self._carry_out(name, order)
        if state.error:
            raise CtlError(f"{name} could not roll back: {state.error}")
        if why := self._watch(name, state.active, before, order):
            raise CtlError(f"{name} is back on {state.active}, but not all is healthy: {'; '.join(why)}")
        self._say(f"  {name} is healthy on {state.active}")
        return state

    def _carry_out(self, name: str, order: Order) -> State:
        """Send an order to a node, wait until the node has carried it out, and return its state."""
        began = heard = self._clock()
        step = ""
        while self._clock() - heard < _SILENT_S and self._clock() - began < _WORK_S:
            self._repeat(name, order)
            self._sleep(_EVERY_S)
            try:
                state = self._offered()[1].get(name)
            except CtlError as error:
                if error.code != UNREACHABLE:
                    raise
                continue
            if state is None:
                continue
            if state.done == order.id:
                return state
            if state.step not in ("", step):
                self._say(f"  {state.step}")
            heard, step = self._clock(), state.step
        raise CtlError(
            f"{name} has not finished: see `journalctl -u vagus-upgrade` there. If it is on trial, it {_BY_ITSELF}"
        )

    def _watch(self, name: str, version: str, before: dict[str, Any], order: Order) -> list[str]:
        """Wait for the fleet to be healthy. Return the remaining problems on timeout, or an empty list on success."""
        self._say(f"  Waiting until the fleet has been healthy for {self._steady_s:.0f} s")
        watch = health_gate.Watch(before, {name: version}, "", self._steady_s, self._timeout_s, self._clock())
        while True:
            self._repeat(name, order)
            try:
                verdict = watch.see(self._picture(), "", self._clock())
            except CtlError as error:
                verdict = watch.see(None, str(error), self._clock())
            if verdict != "wait":
                return [] if verdict == "healthy" else watch.why()
            self._sleep(_EVERY_S)

    def _repeat(self, name: str, order: Order) -> None:
        """Send the order again and ignore refusals, since a restarted controller refuses until the node polls."""
        try:
            self._client.ask("POST", "/upgrades", {"node": name, "id": order.id, "action": order.action})
        except CtlError as error:
            if error.code == NOT_ALLOWED:
                raise

    def _offered(self) -> tuple[str, dict[str, State]]:
        view = decode(self._client.ask("GET", "/upgrades"), UpgradesView)
        return view.version, {node.name: node.state for node in view.nodes}

    def _picture(self) -> health_gate.Picture:
        return {what: json.loads(self._client.ask("GET", f"/{what}")) for what in ("fleet", "plans", "drills")}


def _new(action: Action) -> Order:
    return Order(id=secrets.token_hex(8), action=action)
