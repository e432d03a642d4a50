"""Load spikes, with their cause: streaming, a few hundred bytes a node.

`surge.py` decides whether a node has much more to do than usual, `kinds.py` what that comes of; here reports become
samples. The signal is the mean count of tasks that run or are blocked since the last report, or the count at its
moment, or where there is neither what load1 says of it (`load1.py`). Tasks that wait for neither a core nor a disk are
in load1 alone: what is there of them counts too, once three updates of it agree.

What is usual for a node survives a restart: `saved` and `restore`. Of a node that is new, the kernel's three averages
tell what there was before a rise that is still going on.
"""

from __future__ import annotations

import math
from array import array
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from vagus_controller.config import Config, Load
from vagus_controller.core.detect import kinds, members
from vagus_controller.core.detect.facts.load import Finding
from vagus_controller.core.detect.kinds import Context
from vagus_controller.core.detect.load1 import Load1
from vagus_controller.core.detect.steal import Steal
from vagus_controller.core.detect.surge import Surge
from vagus_controller.core.detect.thresholds import NO_THRESHOLDS, Thresholds
from vagus_controller.core.detect.verdict import LoadFacts, Verdict, follow
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.records import Severity
from vagus_controller.text import load as text
from vagus_protocol.json_text import from_json
from vagus_protocol.messages import Report, System

# Signals beyond this add nothing; it keeps arithmetic on absurd reports finite.
_LEVEL_MOST: Final = 1e6
# Three tasks at once are nothing, also on a single core: a machine has at least so many cores, and by the default
# thresholds 4.5 tasks are no evidence anywhere.
_LEAST_CORES: Final = 3.2
# Up to this size, machines get no extra allowance for builds: there it would hide the smallest spikes.
_PI_CORES: Final = 4
# After boot everything starts at once: so many tasks per core are excused, and fewer until it is up for so long.
_STORM: Final = 7.0
_BOOT_S: Final = 180.0
# A gap of more intervals than this between reports is no evidence of what went on in it.
_GAP_INTERVALS: Final = 5.0
# A normal verdict's words are renewed when the signal moved by this.
_WORDS_STEP: Final = 0.25
# What began so soon after the spike may have been there before.
_TOGETHER_S: Final = 6.0
# load1 shows tasks for up to this long after they ended.
_LOAD1_LAG_S: Final = 12.0
# What a process usually takes is the mean of one sample in so many seconds; it is known after five minutes, and later
# ones change it slowly.
_EVERY_S: Final = 10.0
_ENOUGH: Final = 30
_SLOWLY: Final = 500
_PROCESSES: Final = 4


class _Usual(msgspec.Struct, array_like=True):
    """What a restart must not forget of a node: `Surge.average` and `Surge.minutes`, whether there was a spike, and
    `Steal.episodes`."""

    average: float
    minutes: bytes
    spike: bool = False
    steals: float = 0.0


class _Saved(msgspec.Struct):
    """`at`: by the monotonic clock, to which the minutes belong."""

    at: float
    nodes: dict[str, _Usual]


class _Series:
    """What is kept of one node."""

    __slots__ = (
        "at",
        "cause_at",
        "load1",
        "processes",
        "retransmits",
        "shown",
        "steal",
        "surge",
        "takers",
        "throttled_at",
        "uptime",
        "verdict",
    )

    def __init__(self, config: Config) -> None:
        self.surge = Surge(config.load, 0.0)
        self.load1 = Load1()
        self.steal = Steal()
        self.processes = _Processes()
        self.at: float | None = None
        # when nothing last spoke against the spike's known cause
        self.cause_at = -math.inf
        # 0.0: it has not told any figures yet
        self.uptime = 0.0
        self.shown = -1.0
        # the processes that the spike was found to come of
        self.takers: tuple[str, ...] = ()
        self.verdict: Verdict | None = None
        # since when the firmware throttles the processor
        self.throttled_at: float | None = None
        # TCP's counters at the last report, and what they came to
        self.retransmits = _Rate()


class _Processes:
    """Cores that each named process takes while there is no spike."""

    __slots__ = ("_next", "_seen")

    def __init__(self) -> None:
        self._next = 0.0
        # name → samples, and their mean
        self._seen: dict[str, tuple[int, float]] = {}

    def learn(self, system: System, now: float) -> None:
        if self._next - _EVERY_S <= now < self._next:
            return
        self._next = now + _EVERY_S
        for each in system.processes[:_PROCESSES]:
            count, mean = self._seen.get(each.name, (0, 0.0))
            if count or len(self._seen) < _PROCESSES:
                count = min(count + 1, _SLOWLY)
                self._seen[each.name] = (count, mean + (each.cpu - mean) / count)

    @property
    def usual(self) -> dict[str, float]:
        return {name: mean for name, (count, mean) in self._seen.items() if count >= _ENOUGH}


class _Rate:
    """TCP segments that are sent again, by two counters since boot."""

    __slots__ = ("again", "per_s", "sent", "share")

    def __init__(self) -> None:
        self.again: int | None = None
        self.sent: int | None = None
        self.per_s: float | None = None
        self.share: float | None = None

    def take(self, system: System, step: float) -> None:
        self.per_s = self.share = None
        again, sent = system.tcp_retransmits, system.tcp_segments
        if again is not None and self.again is not None and step > 0.0 and again >= self.again:
            self.per_s = (again - self.again) / step
            if sent is not None and self.sent is not None and sent > self.sent:
                self.share = min((again - self.again) / (sent - self.sent), 1.0)
        self.again, self.sent = again, sent


class LoadDetector:
    """`verdicts`: of every node that reported; `found`: what its spike comes of."""

    def __init__(self, config: Config, thresholds: Thresholds = NO_THRESHOLDS) -> None:
        self.verdicts: dict[str, Verdict] = {}
        self._thresholds = thresholds
        self.found: dict[str, tuple[Finding, ...]] = {}
        self._config = config
        self._news: list[Verdict] = []
        self._series: dict[str, _Series] = {}
        # of nodes that told no figures yet in this life
        self._usual: dict[str, _Usual] = {}

    def saved(self, now: float) -> bytes:
        nodes = {
            name: _Usual(each.surge.average, each.surge.minutes.tobytes(), each.surge.active, each.steal.episodes)
            for name, each in self._series.items()
            if each.uptime
        }
        return msgspec.json.encode(_Saved(now, self._usual | nodes))

    def restore(self, saved: bytes, now: float) -> str:
        """Take up what `saved` gave in an earlier life; "" or what is wrong with it, and then nothing is taken."""
        try:
            before = from_json(saved, _Saved)
        except msgspec.MsgspecError as error:
            return str(error)
        self._usual = before.nodes
        if now < before.at:
            # The machine was started anew, and its clock with it.
            for each in self._usual.values():
                each.minutes = b""
        return ""

    def reconfigure(self, config: Config) -> None:
        """Other thresholds from now on; a spike that is told stays until it ends by them."""
        self._config = config
        for series in self._series.values():
            series.surge.reconfigure(config.load)

    def take_news(self) -> list[Verdict]:
        """The verdicts that changed since it was called last."""
        news, self._news = self._news, []
        return news

    def on_report(self, node: str, report: Report, now: float) -> Verdict:
        """Take a report's sample; the node's verdict: normal, spike, or unknown without figures."""
        return self._tell(node, self._judge(node, report, now))

    def on_presence(self, state: NodeState | None, now: float) -> None:
        """An agent that said goodbye stopped, perhaps for good: its spike would last for ever."""
        series = self._series.get(state.name) if state is not None and state.said_goodbye else None
        if state is not None and series is not None and series.surge.active:
            self._tell(state.name, self._unknown(series, state.name, "stopped", now))

    def _tell(self, node: str, verdict: Verdict) -> Verdict:
        if verdict is not self.verdicts.get(node):
            self.verdicts[node] = verdict
            self._news.append(verdict)
        return verdict

    def _judge(self, node: str, report: Report, now: float) -> Verdict:
        series = self._series.get(node)
        system = report.system
        if series is None:
            series = self._series[node] = _Series(self._config)
        if system is None:
            return self._unknown(series, node, "no-figures", now)
        if not series.uptime:
            series.steal.episodes = self._usual[node].steals if node in self._usual else 0.0
            series.surge = self._met(node, system)
        before, series.at = series.at, now
        step = 0.0 if before is None else now - before
        rebooted, series.uptime = system.uptime_s < series.uptime, system.uptime_s
        if before is None or step < 0.0 or step > _GAP_INTERVALS * max(report.interval_s, 1.0) or rebooted:
            step = 0.0
            series.surge.forget()
            series.load1.forget()
        series.retransmits.take(system, step)
        active = self._sample(series, node, report, system, step, now)
        if not kinds.throttled(system):
            series.throttled_at = None
        elif series.throttled_at is None:
            series.throttled_at = now
        if series.surge.began is None:
            series.processes.learn(system, now)
        if active:
            series.verdict = self._spike(series, node, report, system, now)
            series.shown = -1.0
        else:
            self.found.pop(node, None)
            series.takers = ()
            level, usual = _per_core(series.surge, system)
            if series.shown < 0.0 or abs(level - series.shown) >= _WORDS_STEP:
                series.shown = level
                reason = text.normal(level, usual)
                series.verdict = follow(series.verdict, "load", node, "normal", Severity.OK, reason, (), now)
        assert series.verdict is not None
        return series.verdict

    def _unknown(self, series: _Series, node: str, cause: Literal["stopped", "no-figures"], now: float) -> Verdict:
        series.surge.active = False
        series.surge.forget()
        series.load1.forget()
        series.at = None
        series.shown = -1.0
        self.found.pop(node, None)
        series.verdict = follow(series.verdict, "load", node, "unknown", Severity.UNKNOWN, text.UNKNOWN[cause], (), now)
        return series.verdict

    def _met(self, node: str, system: System) -> Surge:
        """By a node's first figures in this life."""
        known = self._usual.pop(node, None)
        if known is None:
            return Surge(self._config.load, _level(_before(system), system))
        surge = Surge(self._config.load, known.average)
        if len(known.minutes) == len(surge.minutes.tobytes()):
            surge.minutes = array("f", known.minutes)
        # It was reported, and goes on.
        tasks = _level(_counted(system), system)
        surge.active = known.spike and tasks - surge.average > self._settings(node).exit_per_core
        return surge

    def _election_s(self, report: Report) -> float:
        """Return the election timeout of the node's etcd member."""
        own = [report.etcd] if report.etcd is not None else []
        listed = own[0].members if own else ()
        return members.slowest_timers(self._config.failover.quality, listed, members.reported_timers(own)).election_s

    def _settings(self, node: str) -> Load:
        settings, enter = self._config.load, self._thresholds.of(node).get("load_per_core")
        if enter is None:
            return settings
        leave = settings.exit_per_core * enter / settings.enter_per_core
        return replace(settings, enter_per_core=enter, exit_per_core=leave)

    def _sample(self, series: _Series, node: str, report: Report, system: System, step: float, now: float) -> bool:
        """Whether there is a spike."""
        load1, surge = series.load1, series.surge
        stands = load1.take(system.load1, now)
        if system.runnable is None and system.active_mean is None:
            # An update's count stands for the time since the one before, and is told once.
            tasks, step = load1.tasks, stands
            if step == 0.0 and not surge.active:
                surge.level = _level(tasks, system)
                return False
        else:
            tasks = max(_counted(system), min(load1.least))
        storm = _STORM * max(0.0, 1.0 - system.uptime_s / _BOOT_S)
        settings, level = self._settings(node), _level(tasks, system)
        queued = series.steal.excused(system, tasks, surge.average * max(system.cores, _LEAST_CORES), step, now)
        benign = (
            (queued > 0.0 or level > settings.enter_per_core)
            and not surge.active
            # A threshold that somebody set means what it says.
            and self._thresholds.of(node).get("load_per_core") is None
            and kinds.is_benign(report, system, _context(series, system, now), self._election_s(report))
        )
        excused = storm + (_level(queued, system) if benign else 0.0)
        return surge.update(settings, level, step, now, excused=excused, builds=benign and system.cores > _PI_CORES)

    def _spike(self, series: _Series, node: str, report: Report, system: System, now: float) -> Verdict:
        surge = series.surge
        began = surge.began if surge.began is not None else now
        level, usual = _per_core(surge, system)
        found = kinds.find(report, system, _context(series, system, began))
        known = {each.kind for each in self.found.get(node, found)}
        # The end of any spike looks like plain CPU load or, by load1, like waiting tasks: these must last to count.
        doubtful = all(each.kind in ("cpu", "blocked", "io") and each.kind not in known for each in found)
        ending = surge.level <= surge.usual + self._settings(node).exit_per_core
        if ending or not doubtful:
            series.cause_at = now
        if ending or (doubtful and now - series.cause_at < _LOAD1_LAG_S):
            found = [each._replace(cores=()) for each in self.found.get(node, found)]
        takers = tuple(name for each in found for name in each.takers)
        if takers:
            series.takers = takers
        elif series.takers and found[-1].kind == "cpu":
            # It takes less by now, or no report lists it any more; it is still what the spike came of.
            found[-1] = Finding("process", takers=series.takers)
        self.found[node] = tuple(found)
        evidence = text.evidence(system, kinds.impaired(report))
        reason = text.spike(level, usual, system.cores, now - began, found)
        facts = LoadFacts(
            brief=text.describe(found[0]),
            load=level * system.cores,
            kinds=tuple(each.kind for each in found),
            takers=takers or series.takers,
        )
        return follow(series.verdict, "load", node, "spike", Severity.WARNING, reason, evidence, now, facts)


def _context(series: _Series, system: System, began: float) -> Context:
    hung, since = max(0.0, min(series.load1.least) - _counted(system)), series.throttled_at
    return Context(
        heated=since is not None and since - began > _TOGETHER_S,
        retransmits=series.retransmits.per_s,
        retransmit_share=series.retransmits.share,
        usual=series.processes.usual,
        hung=hung if system.runnable is not None else 0.0,
    )


def _counted(system: System) -> float:
    """Tasks that run or are blocked: their mean since the last report, or as they are at this moment."""
    mean = system.active_mean
    return mean if mean is not None else float((system.runnable or 0) + (system.blocked or 0))


def _level(tasks: float, system: System) -> float:
    return min(tasks / max(system.cores, _LEAST_CORES), _LEVEL_MOST)


def _per_core(surge: Surge, system: System) -> tuple[float, float]:
    """Level and what is usual, of the cores that there are."""
    scale = max(system.cores, _LEAST_CORES) / system.cores
    return surge.level * scale, surge.usual * scale


def _before(system: System) -> float:
    """Tasks that there were before a rise that is still going on.

    Of a step by N tasks t seconds ago, N · exp(-t / 900 s) is still missing in load15 and N · exp(-t / 300 s) in load5:
    both together give N.
    """
    tasks = _counted(system) if system.runnable is not None or system.active_mean is not None else system.load1
    missing_15, missing_5 = tasks - system.load15, tasks - system.load5
    if missing_15 <= 0.0:
        return tasks
    # A quarter of an hour later nobody can tell it from what is usual.
    ratio = missing_15 / missing_5 if missing_5 > 0.0 else 1.0
    return max(0.0, tasks - missing_15 * min(max(ratio, 1.0), math.exp(2.0)) ** 0.5)
