"""A node with one timer, backup.timer, whose systemd answers like the real one in `tests/ansible/test_timers.py`."""

from pathlib import Path

from vagus_agent.collectors.systemd_bus import ListedUnit, SystemdBus
from vagus_agent.collectors.timers import TimerWatch
from vagus_protocol.messages import Timer

HOUR, DAY = 3600, 86_400
# 2027-01-15 at 03:00 UTC.
NIGHT = 1_799_982_000
NEVER = 2**64 - 1


class TimerNode(SystemdBus):
    """The node has booted at 01:00, and the job is due at 03:00 each night."""

    def __init__(self, root: Path, **timer: object) -> None:
        self.root, self.wall, self.boots, self.calls = root, NIGHT - 2.0 * HOUR, 0, 0
        self.calendar, self.random_s = "*-*-* 03:00:00 UTC", 0
        self.timer = {"Unit": "backup.service", "Persistent": False, "TimersMonotonic": [], **timer}
        self.unit = {"LoadState": "loaded", "FragmentPath": "/etc/systemd/system/backup.timer"}
        self.service = {"Type": "oneshot", "Restart": "no"}
        self.is_loaded = True
        (root / "proc/sys/kernel/random").mkdir(parents=True)
        self._boot()

    def list_units(self, states, patterns):
        self.calls += 1
        return [ListedUnit("backup.timer", "active", self.unit["SubState"], "/")] * self.is_loaded

    def unit_property(self, unit, name, interface="Unit"):
        self.calls += 1
        return (self.unit if unit.endswith(".timer") else self.service)[name]

    def timer_properties(self, timer):
        self.calls += 1
        return self.timer

    def _boot(self) -> None:
        self.boots += 1
        self.now, self.states = 20.0, {}
        (self.root / "proc/sys/kernel/random/boot_id").write_text(f"{self.boots}\n")
        self.timer |= {"LastTriggerUSec": 0, "LastTriggerUSecMonotonic": 0, "NextElapseUSecMonotonic": NEVER}
        self.forget_runs()
        self.plan()
        self.restart_agent()

    def forget_runs(self) -> None:
        stamps = ("InactiveExitTimestamp", "InactiveExitTimestampMonotonic", "InactiveEnterTimestampMonotonic")
        self.service |= dict.fromkeys(stamps, 0) | {"Result": "success"}

    def restart_agent(self) -> None:
        self.watch = TimerWatch(self, str(self.root / "state"), str(self.root))

    def reboot(self, off_s: float, *, is_clean: bool = True) -> None:
        if is_clean:
            self.watch.close(self.wall)
        self.wall += off_s
        self._boot()

    def plan(self, substate: str = "waiting") -> None:
        slot = NIGHT + ((self.wall - NIGHT) // DAY + 1) * DAY
        self.unit["SubState"] = substate
        self.timer["TimersCalendar"] = [("OnCalendar", self.calendar, slot * 1e6)] if self.calendar else []
        is_planned = substate == "waiting" and self.calendar
        self.timer["NextElapseUSecRealtime"] = (slot + self.random_s) * 1e6 if is_planned else NEVER

    def fire(self) -> None:
        self.timer |= {"LastTriggerUSec": self.wall * 1e6, "LastTriggerUSecMonotonic": self.now * 1e6}
        self.plan("running")

    def start(self) -> None:
        self.service |= {"InactiveExitTimestamp": self.wall * 1e6, "InactiveExitTimestampMonotonic": self.now * 1e6}
        self.service["Result"], self.states = "success", {"backup.service": "activating"}

    def end(self, result: str = "success") -> None:
        self.service |= {"InactiveEnterTimestampMonotonic": self.now * 1e6, "Result": result}
        self.states = {"backup.service": "failed"} if result == "exit-code" else {}
        self.plan()

    def skip(self, seconds: float) -> None:
        """Let time pass without a poll."""
        self.now += seconds
        self.wall += seconds

    def poll(self, after_s: float = 30) -> Timer | None:
        self.skip(after_s)
        return next(iter(self.watch.poll(self.states, self.now, self.wall)), None)

    def begin_tonight(self) -> None:
        self.poll()
        self.poll((NIGHT - self.wall) % DAY - 1)
        self.skip(1)
        self.fire()
        self.start()

    def run_tonight(self, length_s: float = 5, result: str = "success") -> Timer:
        self.begin_tonight()
        self.skip(length_s)
        self.end(result)
        return self.poll()
