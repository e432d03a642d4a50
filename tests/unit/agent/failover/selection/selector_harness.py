"""Runs one agent's path selection (`PathSelector`) in virtual time, with scripted links, kernel and verifications."""

from __future__ import annotations

from dataclasses import dataclass, field

from vagus_agent.config import CheckConfig, Config, MqttConfig, PathConfig, Peer, ProbeConfig
from vagus_agent.failover.selection.selector import PathSelector
from vagus_agent.links.assigned.follower import PathFollower, SelectorEvent
from vagus_agent.links.assigned.state import SelectorState
from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.move_checks import VerificationResult
from vagus_protocol.messages import (
    Assignment,
    ControllerPresence,
    Desired,
    EventKind,
    LinkState,
    Observed,
    Verification,
)

AGENT_CONFIG = Config(
    fleet="t",
    node="a",
    addresses=(),
    paths=(
        PathConfig(name="overlay", interface="o"),
        PathConfig(name="backup", interface="w"),
        PathConfig(name="lte", interface="l"),
    ),
    mqtt=MqttConfig(brokers=()),
    keys_file="",
    peers=(Peer(name="b", addresses=()), Peer(name="c", addresses=())),
    checks=(CheckConfig(name="db", tcp="10.0.0.3:5432", peer="c"),),
)
# Seconds between the agent's reports. At each report the agent also lets `PathSelector` check its timeouts.
REPORT_S = 2.0


@dataclass(frozen=True)
class AssignmentSpec:
    path: str
    trial: bool = False
    permit: bool = False


@dataclass
class SelectorHarness:
    """One agent with a fake kernel and fake links.

    `kernel_s` is the time that a route change takes. `proof_s` is the time until a verification succeeds or fails.
    """

    config: Config = AGENT_CONFIG
    selector_type: type[PathFollower] = PathSelector
    kernel_s: float = 0.0
    proof_s: float = 0.1
    now: float = 1000.0
    # Maps a peer to the error with which the kernel refuses to move it. That peer then stays on its primary path.
    kernel_errors: dict[str, str] = field(default_factory=dict)
    # `failing_verifications` lists each (peer, path) whose verification fails; `failing_checks` names the failing
    # service checks.
    failing_verifications: set[tuple[str, str]] = field(default_factory=set)
    failing_checks: tuple[str, ...] = ()
    notes: list[SelectorEvent] = field(default_factory=list)
    disk: SelectorState = field(default_factory=SelectorState)
    published: list[Observed] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.kernel: dict[str, str] = {}
        self.verified: list[tuple[str, str]] = []
        self._start(existing_overrides=None)

    def _start(self, existing_overrides: dict[str, str] | None) -> None:
        self._scheduled: list[tuple[float, int, str, str]] = []
        self._count = 0
        self.links = {
            peer.name: [
                LinkMonitor(peer.name, path.name, 0.2, ProbeConfig(), self.now, []) for path in self.config.paths
            ]
            for peer in self.config.peers
        }
        for links in self.links.values():
            for link in links:
                link.state, link.last_reply, link.peer_state = LinkState.UP, self.now, LinkState.UP
        self.selector = self.selector_type(self.config, self.links, "s", self.now)
        self.selector.restore(self.disk, existing_overrides, self.now)
        self.moves_since_restart = [
            (peer, path)
            for peer, path in self.selector.overrides.items()
            if existing_overrides is not None and path != existing_overrides.get(peer, "overlay")
        ]
        self.kernel = dict(self.selector.overrides)
        self._report_kernel()
        self.set_leader(True)
        self._next_report = self.now + REPORT_S

    def restart(self, kernel_is_empty: bool = False) -> None:
        """Restart the agent with the same link states. `kernel_is_empty` also removes its routes, as a reboot does."""
        states = {(link.peer, link.path): link for links in self.links.values() for link in links}
        existing_overrides = {peer: path for peer, path in self.kernel.items() if path != "overlay"}
        self._start(None if kernel_is_empty else existing_overrides)
        for links in self.links.values():
            for link in links:
                old = states[link.peer, link.path]
                link.state, link.last_reply, link.peer_state = old.state, old.last_reply, old.peer_state
                link.reason = old.reason

    # --- inputs ------------------------------------------------------------------------------------------------------

    def assign(self, term: tuple[int, int], *, within_s: float = 10.0, **specs: str | AssignmentSpec) -> None:
        """Deliver a decision of the controller (a `Desired` message), which assigns one path to each peer.

        Pass a path's name for a confirmed assignment, or an `AssignmentSpec` for a move that is not confirmed yet.
        """
        assignments = {}
        for peer, value in specs.items():
            spec = AssignmentSpec(value) if isinstance(value, str) else value
            assignments[peer] = Assignment(path=spec.path, trial=spec.trial, permit=spec.permit, reason="because")
        self.selector.on_desired(
            Desired(
                v=1,
                fleet="t",
                node="a",
                controller="x",
                epoch=term[0],
                generation=term[1],
                assignments=assignments,
                confirm_within_s=within_s,
            ),
            self.now,
        )
        self.apply_actions()

    def set_leader(self, present: bool, absence: str = "offline") -> None:
        self.selector.on_session(True, self.now)
        presence = ControllerPresence(
            v=1, controller="x", session="1", online=present or absence == "standby", leader=present
        )
        self.selector.on_controller("x", None if absence == "nobody" and not present else presence, self.now)
        self.apply_actions()

    def link(self, peer: str, path: str) -> LinkMonitor:
        return next(link for link in self.links[peer] if link.path == path)

    def set_link(self, peer: str, path: str, state: LinkState) -> None:
        link = self.link(peer, path)
        link.state, link.peer_state, link.reason = state, state, f"said to be {state}"
        self._record_replies()
        self.selector.on_links(self.now)
        self.apply_actions()

    def break_link(self, peer: str, path: str) -> None:
        self.run(0.3)
        self.set_link(peer, path, LinkState.DOWN)

    def restore_link(self, peer: str, path: str) -> None:
        self.set_link(peer, path, LinkState.UP)

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while True:
            due = [self._next_report, self.selector.deadline, *(task[0] for task in self._scheduled)]
            if min(due) > end:
                break
            self.now = max(self.now, min(due))
            self._record_replies()
            for task in sorted(task for task in self._scheduled if task[0] <= self.now):
                self._scheduled.remove(task)
                self._complete(task[2], task[3])
            if self.now >= self._next_report:
                self._next_report = self.now + REPORT_S
                self.selector.tick(self.now)
            if self.now >= self.selector.deadline:
                self.selector.tick(self.now)
                assert self.selector.deadline > self.now, "the deadline did not advance, so a driver would spin"
            self.apply_actions()
        self.now = end
        self._record_replies()

    # --- carrying out the agent's actions ----------------------------------------------------------------------------

    def apply_actions(self) -> None:
        for peer, path in self.selector.overrides.items():
            if self.kernel[peer] != path:
                self._schedule(self.kernel_s, "kernel", peer)
        for peer, path in self.selector.pop_verify_requests():
            self.verified.append((peer, path))
            self._scheduled = [task for task in self._scheduled if (task[2], task[3].split("/")[0]) != ("proof", peer)]
            self._schedule(self.proof_s, "proof", f"{peer}/{path}")
        self.notes += self.selector.pop_events()
        if (observed := self.selector.pop_observed()) is not None:
            self.published.append(observed)
        if (state := self.selector.pop_state()) is not None:
            self.disk = state

    def _schedule(self, delay_s: float, kind: str, target: str) -> None:
        if delay_s == 0:
            self._complete(kind, target)
            self.apply_actions()
            return
        self._count += 1
        self._scheduled.append((self.now + delay_s, self._count, kind, target))

    def _complete(self, kind: str, target: str) -> None:
        if kind == "kernel":
            self.kernel[target] = self.selector.overrides[target]
            self._report_kernel()
            return
        peer, path = target.split("/")
        echoed = (peer, path) not in self.failing_verifications
        self.selector.on_proof(VerificationResult(peer, path, echoed, "came back" if echoed else "none of 5 came back"))
        if peer in {check.peer for check in self.config.checks}:
            self.selector.on_checks(peer, path, self.failing_checks)

    def _report_kernel(self) -> None:
        refused = {
            peer: error for peer, error in self.kernel_errors.items() if error and self.kernel[peer] != "overlay"
        }
        paths = {peer: "overlay" if peer in refused else path for peer, path in self.kernel.items()}
        self.selector.on_kernel(self.kernel, paths, "; ".join(refused.values()))

    def _record_replies(self) -> None:
        """Record a fresh reply on every link that is not down."""
        for links in self.links.values():
            for link in links:
                if link.state is not LinkState.DOWN:
                    link.last_reply = self.now

    # --- outputs -----------------------------------------------------------------------------------------------------

    @property
    def paths(self) -> dict[str, str]:
        """A map from each peer to the path that the agent has asked the kernel to use."""
        return dict(self.kernel)

    @property
    def observed(self) -> Observed:
        """The last status (`Observed` message) that the agent published."""
        return self.published[-1]

    def verification(self, peer: str) -> Verification:
        return self.observed.verifications[peer]

    def note_texts(self, kind: EventKind) -> list[str]:
        return [note.text for note in self.notes if note.kind is kind]
