"""Tests when the agent queries a drive, and which counts of errors it reports as rising."""

from __future__ import annotations

import asyncio
import json

import pytest

from vagus_agent.upkeep import drives
from vagus_agent.upkeep.drives import DriveWatch

WEEK_H = 7 * 24


class Machine:
    """Has a helper that gives the `answers`. None stands for a helper that hangs."""

    def __init__(self, root):
        self.root, self.now, self.answers, self.asked = root, 1000.0, {}, []
        self.write(drives.SOCKET, "")
        self.restart()

    def write(self, name, text):
        (file := self.root / name.lstrip("/")).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"{text}\n")

    def attach(self, name, *, spins=False, removable=False, **answer):
        files = {"size": 1 << 30, "removable": int(removable), "queue/rotational": int(spins), "device/model": "Disk"}
        for file, text in files.items():
            self.write(f"sys/block/{name}/{file}", text)
        self.answers[name] = answer if "gap" in answer else {"id": name, "hours": 100, "is_healthy": True, **answer}
        self.use(name)

    def use(self, name):
        self.write(f"sys/block/{name}/stat", f"9 0 {self.now:.0f} 0 9 0 72 0 0 0 0")

    def restart(self):
        self.watch = DriveWatch(str(self.root), "/state")

    async def request(self, _socket, line):
        self.asked.append(line.strip())
        if (answer := self.answers[line.strip()]) is None:
            raise TimeoutError
        return json.dumps(answer).encode()

    def poll(self):
        asyncio.run(self.watch.poll(self.now))
        self.now += 30
        return self.watch.drives

    def query(self, **changes):
        """Return sda after a query whose answer has these changes."""
        self.answers["sda"] |= changes
        self.now += 900
        return self.poll()["sda"]


@pytest.fixture
def machine(tmp_path, monkeypatch):
    machine = Machine(tmp_path)
    monkeypatch.setattr(drives, "request", machine.request)
    return machine


@pytest.mark.parametrize("counter", ["bad_sectors", "media_errors"])
def test_rise_survives_a_restart_and_ends_after_a_week_without_another(machine, counter):
    def before(count, hours):
        return getattr(machine.query(hours=hours, **{counter: count}), f"{counter}_before")

    machine.attach("sda")
    assert [before(8, 100), before(8, 500), before(9, 600)] == [None, None, 8]
    machine.restart()
    assert [before(9, 601), before(12, 700), before(12, 699 + WEEK_H)] == [8, 8, 8]
    assert [before(12, 700 + WEEK_H), before(13, 900)] == [None, 12]


@pytest.mark.parametrize(("risen_h", "later_h"), [(0, WEEK_H), (65_535, WEEK_H)], ids=["new", "wrapped"])
def test_rise_ends_wherever_the_running_time_starts(machine, risen_h, later_h):
    machine.attach("sda", hours=risen_h)
    assert [machine.query(bad_sectors=count).bad_sectors_before for count in (0, 1)] == [None, 0]
    assert machine.query(hours=later_h).bad_sectors_before is None


def test_swapped_names_are_no_rise(machine):
    machine.attach("sda", bad_sectors=0)
    machine.attach("sdb", bad_sectors=40)
    machine.poll()
    machine.answers = {"sda": machine.answers["sdb"], "sdb": machine.answers["sda"]}
    machine.restart()
    assert [(each.bad_sectors, each.bad_sectors_before) for each in machine.poll().values()] == [(40, None), (0, None)]


def test_spinning_disk_is_queried_only_just_after_it_was_used(machine):
    machine.attach("sda", spins=True)
    assert [machine.query().gap for _ in range(3)] == ["pending", "idle", "idle"]
    assert machine.asked == []
    machine.use("sda")
    assert machine.poll()["sda"].is_healthy
    # This use is long over when the next query is due.
    machine.use("sda")
    machine.poll()
    assert (machine.query().is_healthy, machine.asked) == (True, ["sda"])


def test_spinning_disk_is_queried_right_after_a_boot(machine):
    machine.now = 40.0
    machine.attach("sda", spins=True)
    assert machine.poll()["sda"].is_healthy


@pytest.mark.parametrize("answer", [{}, {"gap": "idle"}, {"gap": "no-data"}], ids=str)
def test_unused_ssd_is_not_queried_at_every_poll(machine, answer):
    machine.attach("sda", **answer)
    for _ in range(3):
        machine.poll()
    machine.query()
    assert machine.asked == ["sda", "sda"]


def test_sleeping_drive_keeps_its_figures_and_a_silent_one_keeps_its_rise_for_later(machine):
    machine.attach("sda", bad_sectors=0)
    machine.poll()
    known, answer = machine.query(bad_sectors=3), machine.answers["sda"]
    for machine.answers["sda"], gap in (({"gap": "idle"}, ""), (None, "no-data")):
        machine.now += 900
        assert machine.poll()["sda"].gap == gap
    machine.answers["sda"] = answer
    assert (machine.query(), known.bad_sectors_before) == (known, 0)


def test_drive_is_queried_once_the_helper_is_allowed_and_a_stick_never(machine):
    machine.attach("nvme0n1")
    machine.attach("sda", removable=True)
    (machine.root / drives.SOCKET[1:]).unlink()
    assert [(each.device, each.gap) for each in machine.poll().values()] == [("/dev/nvme0n1", "no-helper")]
    machine.write(drives.SOCKET, "")
    assert (machine.poll()["nvme0n1"].gap, machine.asked) == ("", ["nvme0n1"])
