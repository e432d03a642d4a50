"""Tests two agents with the same name, which keep disconnecting each other from the broker.

The controller must report the duplicate once, before any fault that results from it, and still recognize a real reboot.
"""

from __future__ import annotations

from random import Random

import pytest
from msgspec.structs import replace

from support.seed_share import share
from vagus_lab.offline import messages as build
from vagus_lab.offline.incidents import REPORT_INTERVAL_S, TICK_S, IncidentHarness
from vagus_lab.offline.notifications import NOON, NotificationHarness, channel, notification_kinds
from vagus_protocol.brokers import Rotation

NAME = "austin-1"
CLONE = "clone-s1"
# Seconds to connect to a broker on another continent with TLS.
CONNECT_S = 0.3
STEP_S = 0.05


class FakeAgentSession:
    """One agent's broker session, with the real reconnect logic.

    `brokers` is the number of independent brokers, one or two. The controller uses the first.
    """

    def __init__(self, session: str, boot_id: str, brokers: int, rng: Random, now: float) -> None:
        self.session, self.boot_id = session, boot_id
        self.rotation = Rotation(brokers)
        self.rng = rng
        self.alive = True
        self.seq = 0
        self.report_at = now + rng.random() * REPORT_INTERVAL_S
        # While a connection is being made: which broker it goes to, and the time at which it will be complete.
        self.connecting: tuple[int, float] | None = None


class FakeBrokers:
    """Fake MQTT brokers that allow one client per name, as mosquitto does.

    A second client with the same name evicts the first, and the broker publishes the first one's last-will message.
    """

    def __init__(self, harness: IncidentHarness, count: int, seed: int) -> None:
        self.harness = harness
        self.rng = Random(seed)
        self.sessions: list[FakeAgentSession | None] = [None] * count
        self.agents: list[FakeAgentSession] = []

    def start(self, session: str, boot_id: str, now: float) -> FakeAgentSession:
        agent = FakeAgentSession(session, boot_id, len(self.sessions), self.rng, now)
        self.agents.append(agent)
        return agent

    def kill(self, agent: FakeAgentSession, now: float) -> None:
        agent.alive = False
        self.agents.remove(agent)
        for index, holder in enumerate(self.sessions):
            if holder is agent:
                self.sessions[index] = None
                self._publish(index, build.last_will(NAME, session=agent.session), now)

    def advance(self, now: float) -> None:
        for agent in list(self.agents):
            current = agent.rotation.current
            if current is not None:
                self._send_report(agent, current, now)
                earlier = agent.rotation.preferred_due(now)
                if earlier is not None:
                    self._connect(agent, earlier, now)
                    if self.sessions[current] is agent:
                        self.sessions[current] = None
            elif agent.connecting is None:
                broker, wait_s = agent.rotation.next(now)
                if wait_s <= 0.0:
                    agent.connecting = (broker, now + CONNECT_S)
            elif now >= agent.connecting[1]:
                broker, agent.connecting = agent.connecting[0], None
                self._connect(agent, broker, now)

    def _connect(self, agent: FakeAgentSession, broker: int, now: float) -> None:
        evicted, self.sessions[broker] = self.sessions[broker], agent
        if evicted is not None and evicted is not agent:
            self._publish(broker, build.last_will(NAME, session=evicted.session), now)
            evicted.rotation.on_lost(now, self.rng.random())
        agent.rotation.on_connected(now, broker, self.rng.random())
        presence = self.harness.presence(NAME)
        self._publish(broker, replace(presence, session=agent.session, boot_id=agent.boot_id), now)

    def _send_report(self, agent: FakeAgentSession, broker: int, now: float) -> None:
        if now < agent.report_at:
            return
        agent.report_at = now + REPORT_INTERVAL_S
        agent.seq += 1
        links = self.clone_links() if agent.session == CLONE else self.harness._links(NAME)
        report = build.report(NAME, agent.seq, session=agent.session, boot_id=agent.boot_id, links=links)
        self._publish(broker, report, now)

    def clone_links(self):  # type: ignore[no-untyped-def]
        """Return the links that a copy of the node on another network reports.

        All are down, as no peer answers the copy.
        """
        return build.links(*self.harness.peers[NAME], state="down")

    def _publish(self, broker: int, message, now: float) -> None:  # type: ignore[no-untyped-def]
        if broker == 0:
            handler = self.harness.fleet.on_report if hasattr(message, "seq") else self.harness.fleet.on_presence
            handler(message, now)


class DuplicateAgentHarness(IncidentHarness):
    """An `IncidentHarness` in which one node's messages come from one or two agents through fake brokers."""

    def __init__(self, brokers: int = 1, seed: int = 1) -> None:
        self.brokers: FakeBrokers | None = None
        super().__init__({"austin": (NAME,), "berlin": ("berlin-1",), "tokyo": ("tokyo-1",)})
        self.brokers = FakeBrokers(self, brokers, seed)
        self.first = self.brokers.start(f"{NAME}-s1", f"{NAME}-b1", self.now)
        # Continue numbering the node's reports from where the base class stopped.
        self.first.seq = self.fleet_harness.seq[NAME]
        self.mute.add(NAME)
        self.run(20.0)

    def _send_reports(self) -> None:
        if self.brokers is not None:
            for step in range(1, round(TICK_S / STEP_S) + 1):
                self.brokers.advance(self.now - TICK_S + step * STEP_S)
        super()._send_reports()

    def clone(self):  # type: ignore[no-untyped-def]
        assert self.brokers is not None
        return self.brokers.start(CLONE, "clone-b1", self.now)


def make_harnesses(brokers: int = 1, seed: int = 1) -> tuple[NotificationHarness, DuplicateAgentHarness]:
    notifications = NotificationHarness(channel(severities=("critical", "warning")))
    harness = notifications.incident_harness = DuplicateAgentHarness(brokers, seed)
    notifications.wall_offset = NOON - harness.now
    notifications.notifier = notifications.new_notifier()
    return notifications, harness


def liveness_states(harness: DuplicateAgentHarness, notifications: NotificationHarness, seconds: float) -> list[str]:
    """Run for `seconds`, and return each state that the node passes through, such as "fresh" or "duplicate"."""
    seen: list[str] = []
    for _ in range(round(seconds / TICK_S)):
        notifications.run(TICK_S)
        state = harness.liveness.verdicts[NAME].state
        if seen[-1:] != [state]:
            seen.append(state)
    return seen


@pytest.mark.parametrize("seed", share(range(8)))
@pytest.mark.slow
def test_two_agents_with_the_same_name_cause_one_notification(seed: int) -> None:
    notifications, harness = make_harnesses(seed=seed)
    assert harness.brokers is not None
    clone = harness.clone()
    assert [state for state in liveness_states(harness, notifications, 10.0) if state not in ("fresh", "late")] == [
        "duplicate"
    ]
    assert liveness_states(harness, notifications, 240.0) == ["duplicate"]
    [notification] = notifications.sent
    assert notifications.sent_codes == [f"began: liveness {NAME} duplicate"]
    assert "two machines" in notification.text
    harness.brokers.kill(clone, harness.now)
    assert liveness_states(harness, notifications, 60.0)[-1] == "fresh"
    notifications.run(60.0)
    assert notification_kinds(notifications.sent) == ["began", "over"]
    assert harness.open == ()


@pytest.mark.slow
@pytest.mark.parametrize("seed", share(range(4)))
def test_stopping_one_of_two_agents_with_the_same_name_is_not_taken_for_a_reboot(seed: int) -> None:
    notifications, harness = make_harnesses(seed=seed)
    assert harness.brokers is not None
    harness.clone()
    notifications.run(60.0)
    harness.brokers.kill(harness.first, harness.now)
    seen = liveness_states(harness, notifications, 90.0)
    assert seen[0] == "duplicate"
    assert "rebooted" not in seen
    assert seen[-1] == "fresh"
    assert notification_kinds(notifications.sent)[0] == "began"
    notifications.run(30.0)
    others = [code for code in notifications.sent_codes if "duplicate" not in code]
    assert [code.split()[:3] for code in others] == [["began:", "link", NAME]], "no peer answers the remaining clone"


@pytest.mark.parametrize("seed", share(range(4)))
@pytest.mark.slow
def test_duplicate_agents_on_two_brokers_remain_one_open_incident(seed: int) -> None:
    """The agents collide once a minute. The first collision looks like a reboot; the second reveals the duplicate."""
    notifications, harness = make_harnesses(brokers=2, seed=seed)
    harness.clone()
    notifications.run(150.0)
    assert harness.liveness.verdicts[NAME].state == "duplicate"
    seen = list(notifications.sent_codes)
    assert seen[-1].endswith(f"liveness {NAME} duplicate")
    assert liveness_states(harness, notifications, 600.0) == ["duplicate"]
    assert harness.open_codes == [f"liveness {NAME} duplicate"]
    assert notifications.sent_codes == seen


def test_restart_loop_of_duplicate_agents_is_not_reported_as_reboots() -> None:
    """When systemd restarts a failing agent, each run has a new session but a boot ID that is already known."""
    notifications, harness = make_harnesses()
    assert harness.brokers is not None
    first, clone = harness.first, harness.clone()
    notifications.run(10.0)
    seen = []
    for run in range(2, 12):
        for agent, boot_id in ((first, f"{NAME}-b1"), (clone, "clone-b1")):
            harness.brokers.kill(agent, harness.now)
            restarted = harness.brokers.start(f"{boot_id}-s{run}", boot_id, harness.now)
            first, clone = (restarted, clone) if agent is first else (first, restarted)
            seen += liveness_states(harness, notifications, 3.0)
    assert set(seen) == {"duplicate"}
    assert notification_kinds(notifications.sent) == ["began"]


@pytest.mark.slow
@pytest.mark.parametrize("downtime_s", [1.0, 3.0, 6.0])
def test_fast_reboot_is_notified_once_within_15_seconds(downtime_s: float) -> None:
    notifications, harness = make_harnesses()
    assert harness.brokers is not None
    harness.brokers.agents.remove(harness.first)
    notifications.run(downtime_s)
    # The broker learns that the old connection is dead only when the new one arrives.
    harness.brokers.start(f"{NAME}-s2", f"{NAME}-b2", harness.now)
    started_at = harness.now
    while not notifications.sent:
        notifications.run(TICK_S)
        assert harness.now - started_at <= 15.0
    assert notifications.sent_codes == [f"began: liveness {NAME} rebooted"]
    notifications.run(120.0)
    assert notification_kinds(notifications.sent) == ["began", "over"]


def test_late_report_from_before_a_reboot_is_not_taken_for_a_duplicate_agent() -> None:
    notifications, harness = make_harnesses()
    assert harness.brokers is not None
    harness.brokers.agents.remove(harness.first)
    notifications.run(3.0)
    harness.brokers.start(f"{NAME}-s2", f"{NAME}-b2", harness.now)
    notifications.run(1.0)
    for late in (1, 2):
        harness.fleet.on_report(build.report(NAME, harness.first.seq + late), harness.now)
        notifications.run(2.0)
    assert "duplicate" not in liveness_states(harness, notifications, 30.0)
    assert notifications.sent_codes == [f"began: liveness {NAME} rebooted"]
