"""Tests the probes of drives, updates and usage under the shipped units, with the real smartctl, apt and cgroups."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from kernel.machine import PYTHON, VirtualMachine, booted
from sim.engine.health_harness import HealthHarness, on_a
from support.sources import REPOSITORY
from vagus_protocol.messages import Drive, Updates, Upkeep, Usage

MIB = 1 << 20
# Each drive's model in QEMU. The kernel's order of their names varies.
DRIVES = (
    *(f"nvme,serial=warning{mask},smart_critical_warning={mask}" for mask in (0, 2, 5)),
    "ide-hd,bus=ide.0,unit=0,model=USED-HDD,rotation_rate=7200",
    "ide-hd,bus=ide.0,unit=1,model=UNUSED-HDD,rotation_rate=7200",
    "ide-hd,bus=ide.1,model=SSD,rotation_rate=1",
    "scsi-hd,product=NO-SMART,rotation_rate=1",
)
AS_PROBE = f"""\
[Service]
Type=exec
EnvironmentFile=/run/probe
ExecStart=
ExecStart={PYTHON} /usr/local/lib/readings.py $PROBE
ExecStopPost=
Restart=no
WatchdogSec=0
"""
READ = """\
echo PROBE={probe} >/run/probe; cd /var/lib; rm -f vagus-agent/result
is_running() {{ systemctl is-active --quiet vagus-agent; }}
systemctl start vagus-agent
while [ ! -e vagus-agent/waiting ] && is_running; do sleep 1; done
{between}
rm -f vagus-agent/waiting
while is_running; do sleep 1; done
cat vagus-agent/result || {{ journalctl -n 40; false; }}
"""
# The archive "main" has newer versions of sudo and of the held mdadm, and "security" has one of openssl.
PUBLISH_UPDATES = """\
rm -f /etc/apt/sources.list /etc/apt/sources.list.d/* /var/lib/apt/lists/*_*
publish() {
    mkdir -p /srv/$1; cd /srv/$1; label=$2; suite=$1; shift 2
    printf 'Package: %s\\nVersion: 99\\nArchitecture: amd64\\nFilename: none.deb\\nSize: 1\\n\\n' "$@" >Packages
    printf 'Origin: Debian\\nLabel: %s\\nSuite: %s\\nDate: %s\\nSHA256:\\n %s %s Packages\\n' $label $suite \\
        "$(date -Ru -d yesterday)" $(sha256sum <Packages | cut -c-64) $(wc -c <Packages) >Release
    echo "deb [trusted=yes] copy:/srv/$suite ./" >>/etc/apt/sources.list
}
publish stable Debian sudo mdadm
publish stable-security Debian-Security openssl
apt-mark hold mdadm
apt-get update
"""
# Each service does its work once, when it gets a line from its pipe.
WORK = {
    "busy": "timeout 2 sh -c 'while :; do :; done'",
    "holder": "dd if=/dev/zero bs=64M count=1 | sleep infinity",
    "writer": "exec python3 -c \"open('/root/log', 'wb').write(bytes(8 << 20)); import signal; signal.pause()\"",
    "parent": 'for n in 1 2 3 4; do sh -c "dd if=/dev/zero of=/root/part$n bs=1M count=3; true"; done',
    "idle": "true",
}


def install_units(machine: VirtualMachine) -> None:
    examples = REPOSITORY / "agent/vagus_agent/examples"
    for unit in (examples / "vagus-agent.service", *examples.glob("vagus-disks*"), *examples.glob("vagus-updates*")):
        machine.write(f"/etc/systemd/system/{unit.name}", unit.read_text())
    machine.write("/etc/systemd/system/vagus-agent.service.d/probe.conf", AS_PROBE)
    machine.write("/usr/local/lib/readings.py", Path(__file__).with_name("readings.py").read_text())
    machine.run("systemctl daemon-reload; systemctl start vagus-disks.socket vagus-updates.socket; udevadm settle")


def read(machine: VirtualMachine, probe: str, kind: Any, between: str = "") -> Any:
    """Take two readings in the agent's sandbox, and return the second. The script `between` runs after the first."""
    return msgspec.json.decode(machine.run(READ.format(probe=probe, between=between)), type=kind)


@pytest.fixture(scope="module")
def pi(tmp_path_factory: pytest.TempPathFactory) -> Iterator[VirtualMachine]:
    """Like Raspberry Pi OS, this machine has no memory controller."""
    devices = ["-device", "virtio-scsi"]
    for number, drive in enumerate(DRIVES):
        devices += ["-blockdev", f"null-co,node-name=drive{number},size={64 * MIB},read-zeroes=on"]
        devices += ["-device", f"{drive},drive=drive{number}"]
    with booted(tmp_path_factory.mktemp("pi"), kernel_options="cgroup_disable=memory", devices=devices) as machine:
        install_units(machine)
        yield machine


@pytest.fixture
def server(tmp_path: Path) -> Iterator[VirtualMachine]:
    with booted(tmp_path) as machine:
        install_units(machine)
        yield machine


@pytest.fixture(scope="module")
def drives(pi: VirtualMachine) -> dict[str, Drive]:
    """Return the drives by their model, and the NVMe drives by their serial number."""
    labels = pi.run("cd /sys/block; grep -H . sd*/device/model nvme*/device/serial").splitlines()
    names = {line.partition(":")[2].strip(): line.partition("/")[0] for line in labels}
    use = f"dd if=/dev/{names['USED-HDD']} of=/dev/null count=1 iflag=direct status=none"
    found = read(pi, "drives", dict[str, Drive], use)
    assert not pi.run("journalctl --quiet --identifier vagus-disks")
    return {label: found[name] for label, name in names.items()}


# The server goes first, because an idle machine that is still running would take a core.
@pytest.mark.parametrize("host", ["server", "pi"])
def test_each_service_gets_its_own_cpu_memory_and_writes(request, host):
    machine = request.getfixturevalue(host)
    assert ("memory" in machine.run("cat /sys/fs/cgroup/cgroup.controllers")) == (host == "server")
    for name, work in WORK.items():
        machine.write(f"/root/{name}.sh", f"read line </run/{name}.pipe\n{work}\nexec sleep infinity")
        machine.run(f"mkfifo /run/{name}.pipe; systemd-run --unit {name} sh /root/{name}.sh")
    counter = "awk '/usage_usec/ {print $2 / 1e6}' /sys/fs/cgroup/system.slice/busy.service/cpu.stat"
    before_s = float(machine.run(f"sleep 2; sync; {counter}"))
    usage = read(machine, "usage", Usage, "for pipe in /run/*.pipe; do echo >$pipe; done; sleep 20; sync")
    rows = {row.name.removesuffix(".service"): row for row in usage.workloads}
    used_s = float(machine.run(counter)) - before_s
    assert used_s > 0.3
    assert rows["busy"].cpu * usage.span_s == pytest.approx(used_s, rel=0.02)
    assert usage.total.cpu >= rows["busy"].cpu
    assert rows["holder"].memory_bytes == pytest.approx(66 * MIB, rel=0.05)
    written = {name: rows[name].written_bps * usage.span_s / MIB for name in WORK}
    assert written == pytest.approx(dict.fromkeys(WORK, 0) | {"writer": 8, "parent": 12}, abs=0.3)
    assert usage.total.written_bps * usage.span_s >= 20 * MIB
    assert (rows["idle"].cpu < 0.001, rows["idle"].memory_bytes < 3 * MIB) == (True, True)


def test_nvme_drive_reports_its_warnings(drives):
    for mask in (0, 2, 5):
        drive = drives[f"warning{mask}"]
        assert (drive.gap, drive.model, drive.warnings, drive.is_healthy) == ("", "QEMU NVMe Ctrl", mask, not mask)
        assert (drive.temperature_c, drive.life_used, drive.written_bytes, drive.media_errors) == (50, 0, 0, 0)
    assert len({drives[f"warning{mask}"].id for mask in (0, 2, 5)}) == 3


@pytest.mark.parametrize("model", ["USED-HDD", "SSD"])
def test_sata_drive_reports_its_health(drives, model):
    drive = drives[model]
    assert (drive.gap, drive.model, drive.is_healthy) == ("", model, True)
    assert (drive.bad_sectors, drive.temperature_c, drive.life_used) == (0, 31, None)


def test_unused_disk_and_disk_without_smart_have_no_figures(drives):
    for model, gap in (("UNUSED-HDD", "idle"), ("NO-SMART", "no-data")):
        assert drives[model] == Drive(device=drives[model].device, model=drives[model].model, gap=gap)


def test_only_the_drives_with_warnings_have_faults(drives):
    harness = HealthHarness(step_s=60.0)
    harness.live(600, on_a(upkeep=Upkeep(drives=tuple(drives.values()))))
    assert {(each.code, each.subject) for each in harness.view.nodes[0].health} == {
        ("disk-temperature", drives["warning2"].device),
        ("failing-disk", drives["warning5"].device),
    }


def test_query_does_not_count_as_a_use_of_the_disk(pi, drives):
    """If it did, vagus would keep a disk awake with its own queries."""
    name = drives["USED-HDD"].device.removeprefix("/dev/")
    sectors = f"udevadm settle; awk '{{print $3, $7}}' /sys/block/{name}/stat"
    ask = f"s = socket.socket(socket.AF_UNIX); s.connect('/run/vagus-disks.sock'); s.send(b'{name}\\n')"
    before = pi.run(sectors)
    assert '"is_healthy": true' in pi.run(f'python3 -c "import socket; {ask}; print(s.recv(999))"; sleep 2')
    assert pi.run(sectors) == before


def test_apt_counts_security_updates_apart_and_leaves_out_held_packages(pi):
    pi.run(PUBLISH_UPDATES)
    updates = read(pi, "updates", Updates)
    lists_at = int(pi.run("stat -c %Y /var/lib/apt/lists/*Release | sort | tail -1"))
    assert updates == Updates(pending=2, security=1, lists_at=lists_at, pending_s=0)
    pi.run("apt-mark unhold mdadm; cp /boot/vmlinuz-$(uname -r) /boot/vmlinuz-99.1.0-1-cloud-amd64")
    updates = read(pi, "updates", Updates)
    assert (updates.pending, updates.security, updates.reboot_s) == (3, 1, 0)
    assert pi.run(f"{PYTHON} -I -m vagus_agent.upkeep.reboot") == "yes\n"


def test_failure_of_apt_gives_no_count(pi):
    pi.run(f"{PUBLISH_UPDATES}\necho nonsense >>/etc/apt/sources.list")
    updates = read(pi, "updates", Updates)
    assert (updates.gap, updates.pending) == ("error", None)
