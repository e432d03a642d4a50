"""A simulated controller: the real controller core with an MQTT session, a disk and an operator."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from msgspec import structs

from sim import settings
from sim.broker import Broker, Client
from sim.engine import Engine, Fuse, Process
from sim.incident_service import IncidentService
from vagus_controller.clock.drill_schedule import Schedule
from vagus_controller.config import Config
from vagus_controller.core.commands import Commands
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.engine import TICK_S, Brain
from vagus_controller.core.fleet.fleet import Notice
from vagus_controller.core.incidents import notifications as notices
from vagus_controller.models.records import DrillAsk, IncidentView, LedgerEntry, PlanAsk, Refused, Severity
from vagus_protocol import topics

Trace = Callable[[str, str], None]

_PREFIXES = (f"{topics.ROOT}/{settings.FLEET}/nodes/", f"{topics.ROOT}/{settings.FLEET}/controllers/")

# Seconds within which all stages of an operator's plan finish, even if another controller has to resume it.
_PLAN_S = 30.0


class Witness(Protocol):
    """The callbacks through which a simulated controller reports to the invariant checker."""

    def said(self, chief: Chief, topic: str, payload: bytes) -> None: ...

    def adopted(self, chief: Chief, subject: str) -> None:
        """Record that the controller wrote an adoption of the pair `subject` to its ledger."""

    def asked(self, lasts_s: float) -> None:
        """Record an operator command, which may cause moves for the next `lasts_s` seconds."""

    def drill_asked(self) -> None: ...

    def remembers(self, chief: Chief, incidents: Sequence[int]) -> None:
        """Record the incidents that the controller found on its disk at startup."""

    def incident(self, chief: Chief, view: IncidentView) -> None: ...

    def notice(self, chief: Chief, notice: notices.Notice) -> None: ...


class Chief:
    """A simulated controller.

    `name` identifies it in the simulation and may differ from its configured name. `disk` holds the saved state of its
    core and of its incident service. `image` is an older copy of `disk`.
    """

    def __init__(
        self,
        name: str,
        engine: Engine,
        broker: Broker,
        config: Config,
        rng: random.Random,
        witness: Witness,
        trace: Trace,
    ) -> None:
        self.process = Process(engine, name)
        self.name = name
        self._config = config
        self.disk = self.image = (b"", b"")
        self.brain: Brain | None = None
        self.incident_service: IncidentService | None = None
        self.lives = 0
        # How many times the disk was lost or restored from a backup.
        self.disks = 0
        # Notifications use a separate random generator, so that sending them does not change the rest of the run.
        self._mail = random.Random(name)
        # Crashes the controller just before a chosen publish or disk write.
        self.word_fuse = Fuse(self)
        # The operator's pauses on this controller: the target ("fleet" or a node) and the end in engine time.
        self._pauses: list[tuple[str, float]] = []
        # The requester of the latest drill: the operator or the drill schedule.
        self.drilled_by = ""
        # The wall clock's offset from engine time: its current value, and its value at the last tick.
        self._wall_ahead = self._wall_read = settings.MOMENTS["right"]
        self._witness = witness
        self._engine, self._broker, self._rng, self._trace = engine, broker, rng, trace
        self._client: Client | None = None

    # --- lifecycle ---------------------------------------------------------------------------------------------------

    def start(self, disk: str = "kept") -> None:
        if self.process.running:
            return
        if disk == "lost":
            self.disk = (b"", b"")
        elif disk == "older":
            self.disk = self.image
        if disk != "kept":
            self._pauses.clear()
            self.disks += 1
        self.lives += 1
        self.process.clock_offset = self._rng.uniform(0.0, 1e5)
        self.process.begin()
        session = f"{self._rng.getrandbits(32):08x}"
        now = self.process.now
        self._schedule = Schedule(self._config.drill.schedule)
        self.brain = Brain(self._config, settings.FLEET_KEY, session, _Outbox(self), now, version="sim")
        book, cases = self.disk
        self.incident_service = IncidentService(
            self.process, self._config, self.brain, cases, self._keep_cases, self, self._mail
        )
        self._witness.remembers(self, [view.id for view in self.incident_service.incidents.every(now)])
        if book:
            trouble = self.brain.restore(book, now)
            assert not trouble, trouble
        self._topic, will = self.brain.presence(online=False)
        self._client = Client(
            self._broker,
            self.process,
            self,
            f"{self.name}-{session}",
            lambda topic: topic.startswith(_PREFIXES),
            (self._topic, will),
            self._rng,
        )
        self._client.start()
        self._trace(self.name, f"starts, session {session}")
        self.process.after(self._rng.uniform(0.0, TICK_S), self._tick)

    def crash(self, silent: bool = False) -> None:
        self.word_fuse.left = None
        if not self.process.running:
            return
        self._trace(self.name, "crashes")
        self.process.end()
        self.brain = self.incident_service = None
        if self._client is not None:
            self._broker.crashed(self._client, silent)
            self._client = None

    @property
    def leads(self) -> bool:
        return self.brain is not None and self.process.awake and self.brain.leadership.leads

    @property
    def speaks(self) -> bool:
        """Whether this controller leads and believes that its messages reach the broker."""
        return self.leads and self._client is not None and self._client.connected and not self._settling

    @property
    def hears(self) -> bool:
        """Whether this controller is running, is connected, and has received the retained messages."""
        return self.process.awake and self._client is not None and self._client.connected and not self._settling

    @property
    def clocks(self) -> tuple[float, float]:
        """The controller's current monotonic time and wall-clock time."""
        return self.process.now, self._engine.now + self._wall_ahead

    def paused(self, node: str) -> bool:
        """Return whether an operator's pause on this controller covers the node for at least another 0.1 s."""
        return any(what in ("fleet", node) and self._engine.now < until - 0.1 for what, until in self._pauses)

    def lost_pauses(self) -> None:
        """Forget the pauses, because the controller has reported that they have ended."""
        self._pauses.clear()

    @property
    def at_work(self) -> bool:
        """Whether any operator's pause on this controller lasts at least another 0.1 s."""
        return any(self._engine.now < until - 0.1 for _, until in self._pauses)

    def in_window(self, node: str) -> bool:
        """Return whether a maintenance window covers the node, by the wall clock as of the last tick."""
        return settings.window(node, self._engine.now + self._wall_read)

    def set_clock(self, moment: str | float) -> None:
        """Set the wall clock to a name from `settings.MOMENTS`, or shift it by a number of seconds."""
        if isinstance(moment, str):
            self._wall_ahead = settings.MOMENTS[moment] - self._engine.now
        else:
            self._wall_ahead += moment

    def freeze(self) -> None:
        if self.process.awake and self._client is not None:
            self.process.freeze()
            self._broker.frozen(self._client)

    # --- MQTT callbacks (`Port`) -------------------------------------------------------------------------------------

    def session_began(self) -> None:
        assert self._client is not None
        assert self.brain is not None
        self._settling = True
        self.brain.on_session(True, "broker", self.process.now)
        self._client.subscribe()

    def session_lost(self, reason: str) -> None:
        assert self.brain is not None
        self._settling = True
        self.brain.on_session(False, reason, self.process.now)

    def subscribed(self) -> None:
        # Publish the controller's presence. Its echo arrives after all retained messages and so marks their end.
        assert self.brain is not None
        self.brain.announce()

    def received(self, topic: str, payload: bytes, retained: bool) -> None:
        assert self.brain is not None
        self.brain.on_message(topic, payload, self.process.now)
        if topic == self._topic and not retained and self._settling:
            self._settling = False
            self.process.after(self._rng.uniform(0.0, 0.1), self._settled)

    def acknowledged(self, number: int, heard: bool) -> None: ...

    # --- ticks, commands and output ----------------------------------------------------------------------------------

    def _settled(self) -> None:
        if self.brain is not None and not self._settling:
            self.brain.settled(self.process.now)

    def _tick(self) -> None:
        assert self.brain is not None
        self._wall_read, now = self._wall_ahead, self.process.now
        wall = self._engine.now + self._wall_ahead
        self.brain.tick(now, wall)
        assert self.incident_service is not None
        self.incident_service.tick(now, wall)
        if self._schedule.due(wall):
            self._witness.drill_asked()
            Commands(self.brain).scheduled_drill(now)
        self.process.after(TICK_S, self._tick)

    def command(self, what: str, *args: str) -> None:
        """Run an operator's command. A refusal is only logged in the trace."""
        if self.brain is None or not self.process.awake:
            return
        commands, now, force = Commands(self.brain), self.process.now, args[-1:] == ("force",)
        if what != "drill":
            self._witness.asked(_PLAN_S if what == "plan" else 0.0)
        try:
            if what == "switchover":
                commands.switchover(args[0], args[1], now, who="person", reason="asked", force=force)
            elif what == "failback":
                commands.failback(args[0], now, who="person", reason="asked")
            elif what == "plan":
                commands.plan(PlanAsk(path=args[0], scope="fleet", reason="asked", force=force), now, who="person")
            elif what == "approve":
                fleet, failover = self.brain.fleet, self.brain.failover
                waiting = [
                    pair for pair in fleet.pairs() if (found := failover.waiting(pair)) and found.kind == "recommend"
                ]
                for pair in waiting:
                    commands.approve("--".join(pair), now, who="person", reason="")
            elif what == "drill":
                scope, target = ("fleet", "") if args[0] == "fleet" else ("pair", args[0])
                self._witness.drill_asked()
                commands.drill(DrillAsk(scope=scope, target=target), now, who="person")  # type: ignore[arg-type]
            elif what == "pause":
                scope, target = ("fleet", "") if args[0] == "fleet" else ("node", args[0])
                commands.pause(scope, target, now, who="person", reason="work", for_s=settings.PAUSE_S)
                self._pauses.append((args[0], self._engine.now + settings.PAUSE_S))
            elif what == "resume":
                # Clear the pauses first, because the controller may crash right after it publishes the resume.
                pauses, self._pauses = self._pauses, []
                try:
                    for pause in list(self.brain.pauses.standing):
                        commands.resume(pause.id, now, who="person")
                except Refused:
                    self._pauses = pauses
                    raise
            self._trace(self.name, f"a person: {what} {' '.join(args)}")
        except (Refused, KeyError) as refused:
            self._trace(self.name, f"a person: {what} {' '.join(args)}: refused: {refused}")

    def say(self, topic: str, payload: bytes) -> None:
        self.word_fuse.step()
        self._witness.said(self, topic, payload)
        if self._client is not None:
            self._client.publish(topic, payload, True)

    def adopted(self, subject: str) -> None:
        self._witness.adopted(self, subject)

    def tell(self, text: str) -> None:
        self._trace(self.name, text)

    def save(self) -> None:
        self.word_fuse.step()
        if self.brain is not None:
            self.disk = (self.brain.saved(self.process.now), self.disk[1])

    def _keep_cases(self, saved: bytes) -> None:
        self.disk = (self.disk[0], saved)

    # --- incident_service.Reader ----------------------------------------------------------------------------------

    def incident(self, view: IncidentView) -> None:
        self._witness.incident(self, view)

    def notice(self, notice: notices.Notice) -> None:
        self._trace(self.name, f"people are told: {notice.what}: {notice.title}")
        self._witness.notice(self, notice)


class _Outbox:
    def __init__(self, chief: Chief) -> None:
        self._chief = chief
        self._entries = 0

    def publish(self, topic: str, payload: bytes) -> None:
        self._chief.say(topic, payload)

    def event(self, source: str, kind: str, subject: str, text: str, severity: Severity = Severity.INFO) -> None:
        if source == "controller":
            self._chief.tell(f"{kind} {subject}: {text}")
        if kind == "pause" and "no longer applies" in text:
            self._chief.lost_pauses()

    def notices(self, notices: Iterable[Notice]) -> None: ...

    def complain(self, who: str, text: str) -> None:
        self._chief.tell(f"complains of {who}: {text}")

    def decision(
        self, who: str, action: str, subject: str, reason: str, *, evidence: Sequence[str] = (), outcome: str = ""
    ) -> LedgerEntry:
        self._entries += 1
        if action == "drill" and who != "vagus":
            self._chief.drilled_by = who
        self._chief.tell(f"{action} {subject} ({who}): {reason}")
        if action == "adopt":
            self._chief.adopted(subject)
        entry = LedgerEntry(
            id=self._entries,
            at=0.0,
            who=who,
            action=action,
            subject=subject,
            reason=reason,
            evidence=tuple(evidence),
            outcome=outcome,
        )
        self._acted(entry)
        return entry

    def outcome(self, entry: LedgerEntry, outcome: str) -> None:
        self._chief.tell(f"{entry.action} {entry.subject}: {outcome}")
        self._acted(structs.replace(entry, outcome=outcome))

    def _acted(self, entry: LedgerEntry) -> None:
        if self._chief.incident_service is not None:
            self._chief.incident_service.incidents.acted(entry, self._chief.process.now)

    def verdicts(self, verdicts: Iterable[Verdict]) -> None:
        if self._chief.incident_service is not None:
            self._chief.incident_service.incidents.verdicts(verdicts)

    def save(self) -> None:
        self._chief.save()

    def changed(self) -> None: ...
