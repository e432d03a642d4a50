"""Carries out the owner's requests to try, add, change and remove a check."""

from __future__ import annotations

from asyncio import Lock, sleep
from collections import Counter, defaultdict
from collections.abc import Callable, Collection
from typing import Final

from msgspec.structs import replace

from vagus_controller.checks.listing import safe_address
from vagus_controller.checks.rules import copy_rules, remove_rules
from vagus_controller.checks.store import REMOVED, CheckStore
from vagus_controller.checks.suggestion import CheckRunner, is_loopback, suggest_node
from vagus_controller.config import CheckConfig
from vagus_controller.core.checks.advice_text import advise
from vagus_controller.core.checks.push_text import describe_schedule
from vagus_controller.core.checks.status import CheckState
from vagus_controller.core.checks.text import describe_state
from vagus_controller.core.engine import Engine
from vagus_controller.history.uptime import Uptime
from vagus_controller.models.labels import node_label
from vagus_controller.models.names import fold
from vagus_controller.models.records import Refused
from vagus_controller.models.service_checks import DECLARED_FIELDS, CheckTrialView, StoredCheck
from vagus_controller.settings.check_definition import (
    as_config,
    ascii_target,
    clean_name,
    find_problem,
    host_of,
    with_changes,
)
from vagus_controller.settings.store import SettingsStore
from vagus_protocol.checks import (
    MAX_CHECKS,
    MAX_CHECKS_PER_NODE,
    TIMEOUT_S,
    split_text,
)
from vagus_protocol.durations import seconds
from vagus_protocol.messages import CheckOrder

# Seconds between two looks for the result of a trial.
_POLL_S: Final = 0.1


class InvalidCheckError(Exception):
    """The name, the target or an option breaks a rule. The message says which."""


class CheckEditor:
    """The methods raise `InvalidCheckError`, `Refused` and `SaveError`. `now` returns the engine's monotonic time.

    A check without a `node` gets the suggested one.
    """

    def __init__(
        self, engine: Engine, store: CheckStore, settings: SettingsStore, uptime: Uptime, now: Callable[[], float]
    ) -> None:
        self._settings = settings
        self._engine = engine
        self._store = store
        self._uptime = uptime
        self._now = now
        self._lock = Lock()

    @property
    def checks(self) -> dict[str, StoredCheck]:
        if not self._store.is_complete:
            raise Refused(self._store.secret.problem if self._store.is_loaded else self._store.problem)
        return self._store.checks

    def name_of(self, check_id: str) -> str | None:
        return next((name for name, key in self._store.ids.items() if key == check_id), None)

    def exported(self) -> list[CheckConfig]:
        """Return the checks that are not in the settings file yet."""
        present = {fold(each.name) for each in self._settings.file_config.checks}
        return [as_config(name, check) for name, check in sorted(self.checks.items()) if fold(name) not in present]

    def labels(self) -> dict[str, str]:
        """Return the label of every node, or "" if it has none."""
        nodes = self._engine.fleet.nodes
        return {name: state.profile.label for name, state in nodes.items() if name not in self._engine.removed}

    async def try_once(self, name: str, check: StoredCheck, *, who: str) -> CheckTrialView:
        name, check = self._validated(name, check)
        self._require_reporting(check.node)
        trial = self._engine.checks.start_trial(check.node, check.order(name), self._now(), check.login)
        text = f"check of {safe_address(check.target)} tried from {node_label(check.node)}"
        self._engine.outbox.decision(who, "trial", check.node, text)
        while (result := self._engine.checks.trial_result(trial, self._now())) is None:  # noqa: ASYNC110
            await sleep(_POLL_S)
        homes = {self._engine.fleet.homes.of(node) for node in self.labels()} - {""}
        advice = advise(check.order(name), result, has_other_homes=len(homes) > 1)
        return CheckTrialView(
            node=check.node,
            ok=result.ok,
            response_s=result.latency_s,
            reason=result.reason,
            failure=result.failure,
            status=result.status,
            certificate=result.certificate,
            advice=advice.text,
            offer=advice.offer,
        )

    async def add(self, name: str, check: StoredCheck, *, who: str) -> str:
        """Return the name under which the check is stored."""
        async with self._lock:
            name, check = self._validated(name, check)
            if len(self.checks) >= MAX_CHECKS:
                raise Refused(f"the fleet has {MAX_CHECKS} checks, which is the limit: remove one first")
            self._require_free_name(name, check.node)
            if not check.push:
                self._require_usable(check.node)
            await self._store.commit(lambda: {name: replace(check, id=self._store.new_id(name, check))})
        public = ", on the public status page" if check.public else ""
        what = (
            describe_schedule(check.push)
            if check.push
            else f"{safe_address(check.target)} from {node_label(check.node)}"
        )
        self._audit(who, check.node, f'check "{name}" added: {what}{public}')
        return name

    async def change(self, old_name: str, name: str, fields: dict[str, object], *, who: str) -> str:
        """Set the given fields of a check, and return its new name."""
        async with self._lock:
            if (before := self.checks.get(old_name)) is None:
                raise Refused(f'the check "{old_name}" has just been removed or renamed')
            check = with_changes(before, fields)
            if check.token and not check.push:
                raise InvalidCheckError("only a push check has a token")
            is_same = name == old_name and all(getattr(check, key) == getattr(before, key) for key in DECLARED_FIELDS)
            if before.declared_by and not is_same:
                raise _declared_refusal(old_name, before, "change")
            name, check = self._validated(name, check)
            if (name, check.node) != (old_name, before.node):
                self._require_free_name(name, check.node, old_name)
            if check.node != before.node:
                self._require_usable(check.node)
            if name != old_name:
                check = replace(check, id=self._store.ids[old_name])
                await copy_rules(self._settings, old_name, name, who=who)
            await self._store.commit(lambda: {old_name: REMOVED} | {name: check})
            if name != old_name:
                await remove_rules(self._settings, old_name, who=who)
        if changes := _describe_changes(before, check, name if name != old_name else ""):
            self._audit(who, check.node, f'check "{old_name}" changed: {changes}')
        return name

    async def remove(self, name: str, *, who: str) -> None:
        async with self._lock:
            # Another controller may never lead again, so its checks can be removed. They return if it does.
            if self._store.get(name).declared_by == self._engine.config.name:
                raise _declared_refusal(name, self._store.get(name), "remove")
            node, check_id = self._store.get(name).node, self._store.ids.get(name, "")
            await self._store.commit(lambda: {name: REMOVED})
            self._uptime.forget(check_id)
            await remove_rules(self._settings, name, who=who)
        self._audit(who, node, f'check "{name}" removed')

    async def move_all(self, old: str, new: str) -> None:
        """Give the checks of the node `old` to the node that replaces it."""
        async with self._lock:
            moved = {name: replace(check, node=new) for name, check in self._store.checks.items() if check.node == old}
            if moved and self._counts()[new] + len(moved) > MAX_CHECKS_PER_NODE:
                raise Refused(
                    f"{old} and {new} together have more than the {MAX_CHECKS_PER_NODE} checks that one node can run: "
                    "move some to another node first"
                )
            if moved:
                await self._store.commit(lambda: moved)

    def _validated(self, name: str, check: StoredCheck) -> tuple[str, StoredCheck]:
        name = clean_name(name)
        check = replace(check, target=ascii_target(check.target))
        if problem := find_problem(name, check):
            raise InvalidCheckError(problem.message[0].lower() + problem.message[1:])
        if check.push or check.node:
            return name, check
        return name, replace(check, node=self.suggest(check.order(name), self.labels(), self._counts()))

    def _require_free_name(self, name: str, node: str, old_name: str = "") -> None:
        for other in self.checks:
            if other != old_name and fold(other) == fold(name):
                raise Refused(f'there is already a check named "{other}": choose another name, or change that check')
        for status in self._engine.checks.statuses(self._now()):
            if status.order is None and status.node == node and fold(status.name) == fold(name):
                raise Refused(f'agent.toml on {node_label(node)} has a check named "{name}": choose another name')

    def _require_reporting(self, node: str) -> None:
        if self._engine.checks.obstacle(node, self._now()) is CheckState.UNSEEN:
            raise Refused(f"{node_label(node)} is not reporting: wait until it is back, or choose another node")

    def _require_usable(self, node: str) -> None:
        self._require_reporting(node)
        if obstacle := self._find_obstacle(node, self._counts()):
            raise Refused(obstacle)

    def _find_obstacle(self, node: str, counts: Counter[str]) -> str:
        """Return why the node cannot run another check, or ""."""
        if (state := self._engine.checks.obstacle(node, self._now())) is not None:
            return describe_state(state, node)
        if counts[node] >= MAX_CHECKS_PER_NODE:
            return f"{node_label(node)} runs {MAX_CHECKS_PER_NODE} checks, which is the limit: choose another node"
        return ""

    def _counts(self) -> Counter[str]:
        return Counter(check.node for check in self._store.checks.values())

    def suggest(self, order: CheckOrder, nodes: Collection[str], counts: Counter[str]) -> str:
        """Return the best of `nodes` for a new check. `counts` has the number of checks on each."""
        engine, target = self._engine, order.target
        if order.login_id:
            # The owner has not chosen the node, so keep the secret from those that anyone could have added.
            trusted = [node for node in nodes if not engine.rosters.restriction(node)]
            if nodes and not trusted:
                raise Refused("choose the node that may have the check's login")
            nodes = [node for node in trusted if engine.checks.can_log_in(node)] or trusted
        obstacles = {node: self._find_obstacle(node, counts) for node in sorted(nodes)}
        if not obstacles:
            raise Refused("a check runs on a node, and the fleet has none: add a node first")
        if all(obstacles.values()):
            raise Refused(f"no node can run the check. {next(iter(obstacles.values()))}")
        host = host_of(target)
        if is_loopback(host) and len(obstacles) > 1:
            raise Refused(f"{host} is a different machine on every node: choose the node that runs the service")
        reached = defaultdict(list)
        for status in engine.checks.statuses(self._now()):
            if status.state is CheckState.UP:
                reached[status.node].append(host_of(status.target))

        def candidate(node: str) -> CheckRunner:
            return CheckRunner(node, engine.fleet.homes.of(node), engine.fleet.is_frugal(node), tuple(reached[node]))

        owner = engine.checks.host_of(target)
        candidates = [candidate(node) for node, obstacle in obstacles.items() if not obstacle]
        return suggest_node(host, candidates, candidate(owner) if owner else None, engine.config.name)

    def _audit(self, who: str, node: str, text: str) -> None:
        self._engine.outbox.decision(who, "settings", node, text)


def _declared_refusal(name: str, check: StoredCheck, verb: str) -> Refused:
    return Refused(f'the check "{name}" is set in controller.toml on {check.declared_by}: {verb} it there')


def _describe_changes(before: StoredCheck, after: StoredCheck, new_name: str) -> str:
    is_same_url = split_text(before.target)[0] == split_text(after.target)[0]
    texts = {
        "target": "new expected text" if is_same_url else f"new target {safe_address(after.target)}",
        "node": f"runs from {node_label(after.node)}",
        "pinned": "stays on its node" if after.pinned else "any suitable node may run it",
        "accept_self_signed": f"{'accepts' if after.accept_self_signed else 'rejects'} a self-signed certificate",
        "certificate": "accepts another certificate" if after.accept_self_signed and before.accept_self_signed else "",
        "timeout_s": f"waits up to {after.timeout_s or TIMEOUT_S:g} s",
        "status": f"expects status {after.status}" if after.status else "expects any status below 400",
        "push": f"expects {describe_schedule(after.push)}, with a grace time of {seconds(after.push.effective_grace_s)}"
        if after.push
        else "",
        "token": "new URL",
        "login": "new login" if after.login else "no login",
        "critical": "is critical" if after.critical else "is not critical",
        "muted_until": "muted" if after.muted_until else "unmuted",
        "public": f"{'put on' if after.public else 'taken off'} the public status page",
    }
    changed = [text for field, text in texts.items() if text and getattr(before, field) != getattr(after, field)]
    return ", ".join([f'renamed to "{new_name}"', *changed] if new_name else changed)
