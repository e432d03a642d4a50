"""Measure the CPU time and memory of each of vagus' units, on two idle hosts that systemd has booted.

    PYTHONPATH=tests:bench:packaging/release .venv/bin/python tests/ansible/measure_units.py

A VPS runs the controller, and both hosts have joined with failover. Unlike `bench/footprint`, this includes the agent's
polling of systemd, and `vagus-discover`, whose CPU time is spread over the five minutes between its runs. The
yardstick is the host's own systemd and journal. Tailscale is a stand-in, so the hosts exchange no real traffic.
"""

from __future__ import annotations

import argparse
import os
import secrets
import tempfile
import time
from pathlib import Path
from typing import Final, NamedTuple

import table
from joined_fleet import JoinedFleet, joined_fleet
from other_version import BUILT_VERSION
from page_visit import visit_page
from playbook_fleet import REPOSITORY
from vagus_lab.harness.hosts import HERE

_DISCOVER_EVERY_S, _DISCOVER_RUNS = 300, 5
# Prints a line for each running unit: its name, its CPU time in clock ticks, and its resident memory in kB.
_READ_UNITS: Final = """
for unit in $(systemctl list-units --plain --no-legend --state=running 'vagus-*.service' systemd-journald.service |
        cut -d' ' -f1) systemd; do
    pid=$([ "$unit" = systemd ] && echo 1 || systemctl show -P MainPID "$unit")
    [ "$pid" != 0 ] || continue
    ticks=$(awk '{print $14 + $15 + $16 + $17}' /proc/$pid/stat)
    echo "$unit $ticks $(awk '/^VmRSS/ {print $2}' /proc/$pid/status)"
done
"""
# When a unit's process ends, its CPU time is added to the time of systemd's children in /proc/1/stat.
_TIME_DISCOVER: Final = f"""
ticks() {{ awk '{{print $16 + $17}}' /proc/1/stat; }}
before=$(ticks); for run in $(seq {_DISCOVER_RUNS}); do systemctl start vagus-discover; sleep 3; done
echo $(($(ticks) - before))
"""


class Usage(NamedTuple):
    cpu_s: float
    resident_mb: float


def install(fleet: JoinedFleet) -> None:
    with tempfile.TemporaryDirectory() as folder:
        fleet.send_release(REPOSITORY, Path(folder))
    fleet.run_on("austin", "apt-get install -y -qq --no-install-recommends mosquitto openssl curl </dev/null")
    fleet.run_on("austin", "cd vagus-*/; ./install-release --release . --parts agent,controller --activate")
    fleet.run_on("austin", "cd vagus-*/; vagus-controller setup home austin.example.org")
    fleet.until(lambda: fleet.ctl_json("status"))
    for name in fleet.hosts:
        fleet.join(name)
    fleet.wait_for_versions(**dict.fromkeys(fleet.hosts, BUILT_VERSION))


def use_controller(fleet: JoinedFleet) -> None:
    """Send a notification and a heartbeat, and visit the page. The controller loads the code for each on demand."""
    host, password = fleet.hosts["austin"], secrets.token_hex(12)
    host.python(HERE / "webhook.py", 8300, fleet.hosts.dir / "webhook.jsonl", name="webhook")
    fleet.until(lambda: host.is_listening(8300))
    fleet.run_on("austin", "echo json://127.0.0.1:8300 | vagusctl notify add phone; vagusctl notify test phone")
    fleet.run_on("austin", "echo http://127.0.0.1:8118/healthz | vagusctl heartbeat set; vagusctl heartbeat test")
    fleet.run_on("austin", f"echo {password} | vagus-controller users set-password operator")
    visit_page("http://127.0.0.1:8118", password, "austin--tokyo", network_of=host.pid)


def read_units(fleet: JoinedFleet) -> dict[str, Usage]:
    return {
        f"{name}: {unit.removesuffix('.service')}": Usage(int(ticks) / os.sysconf("SC_CLK_TCK"), int(kb) / 1024)
        for name, host in fleet.hosts.items()
        for unit, ticks, kb in map(str.split, host.ssh(_READ_UNITS).stdout.splitlines())
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=120.0, help="how long to measure (default 120)")
    parser.add_argument("--settle", type=float, default=60.0, help="seconds to wait before measuring (default 60)")
    options = parser.parse_args()
    if options.seconds <= 0 or options.settle < 0:
        parser.error("--seconds must be above 0, and --settle at least 0")
    with joined_fleet() as fleet:
        install(fleet)
        use_controller(fleet)
        for host in fleet.hosts.values():
            host.ssh("systemctl stop vagus-discover.timer")
        time.sleep(options.settle)
        before = read_units(fleet)
        time.sleep(options.seconds)
        rows = [
            [name, f"{100 * (usage.cpu_s - before[name].cpu_s) / options.seconds:.2f}", f"{usage.resident_mb:.1f}"]
            for name, usage in read_units(fleet).items()
        ]
        run_s = int(fleet.hosts["tokyo"].ssh(_TIME_DISCOVER).stdout) / os.sysconf("SC_CLK_TCK") / _DISCOVER_RUNS
        rows.append(["tokyo: vagus-discover", f"{100 * run_s / _DISCOVER_EVERY_S:.2f}", ""])
    table.show(f"Idle hosts, {options.seconds:.0f} s", ["", "% of a core", "resident MB"], rows)


if __name__ == "__main__":
    main()
