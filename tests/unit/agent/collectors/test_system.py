"""Tests the system metrics probe on the real host and on fake /proc and /sys trees."""

import os
import subprocess
import sys
from functools import partial
from pathlib import Path

import psutil
import pytest

from vagus_agent.collectors.container import ContainerLoad
from vagus_agent.collectors.system import PID_SLICES, RESCAN_S, SystemProbe
from vagus_agent.config import ReportConfig
from vagus_protocol.messages import NetIo, Pressure, System, Throttling, Unread
from vagus_runtime.system_files import boot_id

PI_STAT = """\
cpu  1000 200 300 8000 400 10 20 70 0 0
cpu0 250 50 75 2000 100 2 5 20 0 0
cpu1 250 50 75 2000 100 2 5 20 0 0
cpu2 250 50 75 2000 100 3 5 20 0 0
cpu3 250 50 75 2000 100 3 5 10 0 0
intr 123456 1 2 3
ctxt 99
btime 1700000000
processes 4242
procs_running 26
procs_blocked 3
softirq 5 1 2
"""
SNMP = """\
Ip: Forwarding DefaultTTL
Ip: 1 64
Tcp: RtoAlgorithm ActiveOpens InSegs OutSegs RetransSegs InErrs
Tcp: 1 37 10827 5927 {retransmits} 0
"""
NET_DEV = """\
Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes packets errs drop fifo colls carrier compressed
    lo:  3193  29  7  7  0  0  0  0  3193  29  7  7  0  0  0  0
  eth0: 46982930  10880  1  2  0  0  0  0  641949  5987  3  4  0  0  0  0
 wlan0:  0  0  0  5  0  0  0  0  0  0  0  0  0  0  0  0
"""
MEMINFO = """\
MemTotal:        3884360 kB
MemFree:          111000 kB
MemAvailable:    1942180 kB
Buffers:           10000 kB
Cached:           900000 kB
Active:           900000 kB
Inactive:         900000 kB
Shmem:              1000 kB
Slab:              30000 kB
SReclaimable:      20000 kB
SwapTotal:        102400 kB
SwapFree:          51200 kB
"""


class FakeHost:
    """A fake /proc and /sys tree that models a Raspberry Pi."""

    def __init__(self, root: Path) -> None:
        self.proc, self.sys = root / "proc", root / "sys"
        self.write("proc/stat", PI_STAT)
        self.write("proc/loadavg", "25.10 18.05 9.50 26/310 4242\n")
        self.write("proc/uptime", "86400.50 12345.00\n")
        self.write("proc/meminfo", MEMINFO)
        self.write("proc/vmstat", "pswpin 0\npswpout 0\n")
        self.write("proc/net/dev", NET_DEV)
        self.write("proc/net/snmp", SNMP.format(retransmits=12))
        self.set_disk_stats(reads=100, written_sectors=1000, wait_ms=500, busy_ms=200)
        self.write("sys/block/mmcblk0/device/type", "SD\n")

    def write(self, path: str, text: str) -> None:
        file = self.proc.parent / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def set_disk_stats(self, *, reads: int, written_sectors: int, wait_ms: int, busy_ms: int) -> None:
        line = f"{reads} 0 2000 {wait_ms} 0 0 {written_sectors} 0 0 {busy_ms} 0"
        self.write("proc/diskstats", f" 179 0 mmcblk0 {line}\n 179 1 mmcblk0p1 {line}\n   7 0 loop0 {line}\n")

    def set_process(self, pid: int, comm: str, *, started: int, ticks: int, pages: int = 100, state: str = "S") -> None:
        self.write(f"proc/{pid}/comm", f"{comm}\n")
        fields = [state, *["0"] * 10, str(ticks), "0", *["0"] * 6, str(started), "0", str(pages), *["0"] * 10]
        self.write(f"proc/{pid}/stat", f"{pid} ({comm}) {' '.join(fields)}\n")

    def kill(self, pid: int) -> None:
        for file in (self.proc / str(pid)).iterdir():
            file.unlink()
        (self.proc / str(pid)).rmdir()

    def make_probe(self, *processes: str) -> SystemProbe:
        return SystemProbe(ReportConfig(processes=processes, mounts=("/",)), str(self.proc), str(self.sys))


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeHost:
    host = FakeHost(tmp_path)
    monkeypatch.setattr(psutil, "PROCFS_PATH", str(host.proc))
    return host


def test_probe_reads_plausible_metrics_from_the_real_host() -> None:
    probe = SystemProbe(ReportConfig(processes=(Path(f"/proc/{os.getpid()}/comm").read_text().strip(),)))
    first = probe.read(10.0)
    # Use some CPU time between the two reads.
    sum(range(3_000_000))
    second = probe.read(10.5)
    assert first.cpu_user is None
    assert first.disk_io == ()
    assert first.processes == ()
    assert second.cores == os.cpu_count()
    assert second.uptime_s > 0
    shares = (second.cpu_user, second.cpu_system, second.cpu_iowait, second.cpu_steal, second.cpu_idle)
    # Each share is rounded to four digits.
    assert sum(share or 0.0 for share in shares) == pytest.approx(1.0, abs=len(shares) * 0.00005)
    assert second.memory_bytes == psutil.virtual_memory().total
    assert second.disks[0].mount == "/"
    assert second.processes[0].rss_bytes > 1 << 20
    assert len(boot_id()) == 36


@pytest.mark.parametrize(("size", "freed"), [("1000000000", 900_000_000), ("5", 0), ("?", 0)])
def test_zfs_cache_above_its_minimum_counts_as_available_memory(host: FakeHost, size: str, freed: int) -> None:
    host.write("proc/spl/kstat/zfs/arcstats", f"9 1 0x01 147\nname type data\nc_min 4 100000000\nsize 4 {size}\n")
    assert host.make_probe().read(100.0).memory_available_bytes == 1942180 * 1024 + freed


def test_probe_parses_the_metrics_of_an_overloaded_pi(host: FakeHost) -> None:
    probe = host.make_probe()
    first = probe.read(100.0)
    assert (first.cores, first.load1, first.load5, first.load15) == (4, 25.10, 18.05, 9.50)
    assert (first.runnable, first.blocked, first.uptime_s) == (25, 3, 86400.5)
    assert (first.memory_bytes, first.memory_available_bytes) == (3884360 * 1024, 1942180 * 1024)
    assert (first.swap_bytes, first.swap_used_bytes) == (102400 * 1024, 51200 * 1024)
    assert (first.net_errors, first.net_drops, first.tcp_retransmits, first.tcp_segments) == (4, 11, 12, 5927)
    assert (first.cpu_user, first.cpu_idle, first.disk_io) == (None, None, ())

    host.write("proc/stat", PI_STAT.replace("1000 200 300 8000 400 10 20 70", "1060 200 310 8010 410 12 28 80", 1))
    host.set_disk_stats(reads=110, written_sectors=3000, wait_ms=900, busy_ms=1700)
    second = probe.read(102.0)
    assert second.cpu_user == pytest.approx(0.545, abs=0.001)
    assert second.cpu_system == pytest.approx(0.182, abs=0.001)
    assert second.cpu_iowait == second.cpu_steal == second.cpu_idle == pytest.approx(0.091, abs=0.001)
    (disk,) = second.disk_io
    assert (disk.device, disk.busy, disk.write_bps, disk.read_bps) == ("mmcblk0", 0.75, 512_000.0, 0.0)
    assert disk.await_s == pytest.approx(0.04)


def test_traffic_is_reported_only_for_physical_interfaces_and_interfaces_that_vagus_uses(host: FakeHost) -> None:
    host.write("sys/class/net/eth0/device/vendor", "0x1af4\n")
    probe = SystemProbe(ReportConfig(), str(host.proc), str(host.sys), interfaces=("wg0",))
    extra_lines = " veth12: 5 0 0 0 0 0 0 0 5 0 0 0 0 0 0 0\n   wg0: {} 0 0 0 0 0 0 0 1000 0 0 0 0 0 0 0\n"
    host.write("proc/net/dev", NET_DEV + extra_lines.format(1000))
    assert probe.read(100.0).net_io == ()
    host.write(
        "proc/net/dev", NET_DEV.replace("46982930", "46992930").replace("641949", "642149") + extra_lines.format(3000)
    )
    assert probe.read(102.0).net_io == (
        NetIo(interface="eth0", received_bps=5000.0, sent_bps=100.0),
        NetIo(interface="wg0", received_bps=1000.0, sent_bps=0.0),
    )
    host.write("proc/net/dev", NET_DEV + extra_lines.format(10))
    assert probe.read(104.0).net_io == (), "recreated interfaces and decreasing counters must be skipped"


def test_traffic_of_a_virtual_lan_interface_is_reported(host: FakeHost) -> None:
    host.write("proc/net/route", "Iface\tDestination\tGateway\nhost0\t00000000\t0101A8C0\n")
    probe = host.make_probe()
    for now, count in ((100.0, 0), (102.0, 500)):
        host.write("proc/net/dev", f"{NET_DEV} host0: {count} 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0\n")
        rates = probe.read(now).net_io
    assert rates == (NetIo(interface="host0", received_bps=250.0, sent_bps=0.0),)


def stat_with_tasks(running: int, blocked: int) -> str:
    return PI_STAT.replace("procs_running 26", f"procs_running {running}").replace(
        "procs_blocked 3", f"procs_blocked {blocked}"
    )


def test_reading_only_the_load_keeps_the_other_metrics(host: FakeHost) -> None:
    probe = host.make_probe()
    full = probe.read(100.0)
    host.write("proc/stat", stat_with_tasks(3, 1))
    host.write("proc/loadavg", "7.00 1.00 1.00 1/100 1")
    load = probe.read_load(full)
    assert load is not None
    assert (load.active_mean, load.runnable, load.load1, load.disks) == (3.0, 2, 7.0, full.disks)


def test_mean_task_count_includes_samples_between_reports(host: FakeHost) -> None:
    probe = host.make_probe()
    assert probe.read(100.0).active_mean == 28.0
    for running, blocked in ((1, 0), (3, 2), (1, 0)):
        host.write("proc/stat", stat_with_tasks(running, blocked))
        probe.sample()
    host.write("proc/stat", stat_with_tasks(9, 4))
    second = probe.read(102.0)
    # The four samples are running plus blocked tasks, minus one for the agent itself: 0, 4, 0 and 12.
    assert (second.active_mean, second.runnable, second.blocked) == (4.0, 8, 4)
    assert probe.read(104.0).active_mean == 12.0


def test_running_tasks_are_counted_four_times_per_report(host: FakeHost) -> None:
    probe = host.make_probe()
    probe.read(100.0)
    for report in range(3):
        started_at = 100.0 + 2 * report
        probe.schedule_samples(started_at + 2, 2.0)
        for wake in range(1, 20):
            host.write("proc/stat", stat_with_tasks(1 + wake**2, 0))
            probe.sample_if_due(started_at + wake / 10)
        host.write("proc/stat", stat_with_tasks(401, 0))
        # Samples are taken after 0.5, 1.0 and 1.5 s, and at the report itself.
        assert probe.read(started_at + 2).active_mean == (5**2 + 10**2 + 15**2 + 20**2) / 4


def test_running_tasks_are_counted_at_report_time_if_there_is_no_earlier_sample(host: FakeHost) -> None:
    probe = host.make_probe()
    probe.read(100.0)
    probe.schedule_samples(102.0, 2.0)
    host.write("proc/stat", stat_with_tasks(4, 0))
    assert probe.read(102.0).active_mean == 3.0


@pytest.mark.parametrize(
    "stat", ["", "procs_running", "procs_running x\nprocs_blocked y\n", "procs_running 5\nsoftirq 1 2\n"]
)
def test_unreadable_task_count_sample_is_skipped(host: FakeHost, stat: str) -> None:
    probe = host.make_probe()
    probe.read(100.0)
    host.write("proc/stat", stat)
    probe.sample()
    host.write("proc/stat", stat_with_tasks(3, 0))
    assert probe.read(102.0).active_mean == 2.0


def test_busiest_processes_are_reported_only_under_high_load(host: FakeHost) -> None:
    hertz = os.sysconf("SC_CLK_TCK")
    probe = host.make_probe()
    hogs = {500: "python (x)", 501: "python (x)", 502: "sh"}
    for step in range(12):
        for pid, name in hogs.items():
            host.set_process(pid, name, started=7, ticks=step * hertz if name != "sh" else 0)
        probe.sample()
        probe.top_processes.scan(partial(float, step))
    system = probe.read(112.0)
    (busiest,) = system.busiest
    assert (busiest.name, busiest.count, busiest.cpu) == ("python (x)", 2, pytest.approx(2.0, rel=0.1))
    host.write("proc/stat", stat_with_tasks(2, 0))
    assert probe.read(114.0).busiest == (busiest,)
    assert probe.read(116.0).busiest == ()


def test_processes_are_not_scanned_while_load_is_low(host: FakeHost, monkeypatch: pytest.MonkeyPatch) -> None:
    host.write("proc/stat", stat_with_tasks(8, 0))
    host.set_process(500, "sh", started=7, ticks=0)
    probe = host.make_probe()
    monkeypatch.setattr(probe, "_sample_process", lambda pid: pytest.fail(f"process {pid} was sampled"))
    for _ in range(9):
        probe.sample()


def test_unavailable_system_metrics_are_omitted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(psutil, "PROCFS_PATH", str(tmp_path))
    probe = SystemProbe(ReportConfig(mounts=("/no/such/mount",)), str(tmp_path), str(tmp_path))
    probe.read(0.0)
    system = probe.read(2.0)
    load = (system.load1, system.load5, system.load15)
    assert system == System(
        cores=os.cpu_count() or 1,
        load1=load[0],
        load5=load[1],
        load15=load[2],
        uptime_s=0.0,
        unread=(
            Unread(what="/no/such/mount", cause="ENOENT"),
            *(Unread(what=f"{tmp_path}/{file}", cause="no-value") for file in ("stat", "meminfo")),
        ),
        omitted_mounts=0,
    )
    assert boot_id(str(tmp_path)) == ""


def test_missing_swap_and_network_are_reported_as_none(host: FakeHost) -> None:
    host.write("proc/meminfo", MEMINFO.replace("102400 kB", "0 kB").replace("51200 kB", "0 kB"))
    host.write("proc/net/dev", "".join(line for line in NET_DEV.splitlines(keepends=True) if "0:" not in line))
    system = host.make_probe().read(0.0)
    assert (system.swap_bytes, system.swap_used_bytes) == (None, None)
    assert (system.net_errors, system.net_drops) == (None, None)
    assert system.memory_bytes is not None


def test_no_rate_is_computed_from_a_kernel_counter_that_decreased(host: FakeHost) -> None:
    probe = host.make_probe()
    probe.read(0.0)
    host.write("proc/stat", PI_STAT.replace("1000 200 300 8000 400", "1050 200 300 8050 390", 1))
    host.set_disk_stats(reads=5, written_sectors=0, wait_ms=1, busy_ms=1)
    system = probe.read(2.0)
    assert (system.cpu_user, system.cpu_idle, system.cpu_iowait) == (0.5, 0.5, None)
    assert system.disk_io == ()
    host.set_disk_stats(reads=5, written_sectors=0, wait_ms=1, busy_ms=1)
    (disk,) = probe.read(4.0).disk_io
    assert (disk.busy, disk.await_s) == (0.0, None)


def test_two_reads_at_the_same_time_yield_no_rates(host: FakeHost) -> None:
    host.set_process(7, "etcd", started=50, ticks=100)
    probe = host.make_probe("etcd")
    probe.read(1.0)
    host.set_disk_stats(reads=500, written_sectors=3000, wait_ms=900, busy_ms=1700)
    system = probe.read(1.0)
    assert (system.disk_io, system.processes, system.cpu_user) == ((), (), None)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            "some avg10=12.50 avg60=0.19 avg300=0.18 total=6709370\nfull avg10=3.00 avg60=0.00 avg300=0.00 total=0\n",
            Pressure(some=0.125, full=0.03),
        ),
        ("some avg10=50.00 avg60=0.19 avg300=0.18 total=6709370\n", Pressure(some=0.5)),
        ("", None),
        ("garbage\n", None),
    ],
)
def test_kernel_pressure_file_is_parsed_or_ignored_if_invalid(
    host: FakeHost, text: str, expected: Pressure | None
) -> None:
    host.write("proc/pressure/cpu", text)
    system = host.make_probe().read(0.0)
    assert system.psi_cpu == expected
    assert system.psi_io is None


def test_temperature_is_the_hottest_cpu_sensor(host: FakeHost) -> None:
    host.write("sys/class/thermal/thermal_zone0/type", "cpu-thermal\n")
    host.write("sys/class/thermal/thermal_zone0/temp", "61328\n")
    host.write("sys/class/thermal/thermal_zone1/type", "iwlwifi_1\n")
    host.write("sys/class/thermal/thermal_zone1/temp", "90000\n")
    host.write("sys/class/hwmon/hwmon0/name", "coretemp\n")
    host.write("sys/class/hwmon/hwmon0/temp1_input", "64500\n")
    host.write("sys/class/hwmon/hwmon1/name", "nvme\n")
    host.write("sys/class/hwmon/hwmon1/temp1_input", "80000\n")
    system = host.make_probe().read(0.0)
    assert (system.temperature_c, system.temperature_limit_c) == (64.5, 100.0)


def test_temperature_sensor_that_appears_after_startup_is_found(host: FakeHost) -> None:
    probe = host.make_probe()
    assert probe.read(0.0).temperature_c is None
    host.write("sys/class/thermal/thermal_zone0/type", "cpu-thermal\n")
    host.write("sys/class/thermal/thermal_zone0/temp", "50000\n")
    system = probe.read(RESCAN_S)
    assert (system.temperature_c, system.temperature_limit_c) == (50.0, None)


@pytest.mark.parametrize(
    ("flags", "alarm", "expected"),
    [
        ("0\n", None, Throttling()),
        (
            "50005\n",
            None,
            Throttling(undervoltage=True, throttled=True, undervoltage_since_boot=True, throttled_since_boot=True),
        ),
        ("0x2\n", None, Throttling(frequency_capped=True)),
        ("8\n", "0\n", Throttling(soft_temp_limit=True)),
        ("0\n", "1\n", Throttling(undervoltage=True, undervoltage_since_boot=True)),
        (None, "1\n", Throttling(undervoltage=True, undervoltage_since_boot=True, heat_known=False)),
        (None, "0\n", Throttling(heat_known=False)),
        ("nonsense\n", None, None),
        (None, None, None),
    ],
)
def test_throttling_and_low_voltage_are_reported_on_a_raspberry_pi(
    host: FakeHost, flags: str | None, alarm: str | None, expected: Throttling | None
) -> None:
    if flags is not None:
        host.write("sys/devices/platform/soc/soc:firmware/get_throttled", flags)
    if alarm is not None:
        host.write("sys/class/hwmon/hwmon1/name", "rpi_volt\n")
        host.write("sys/class/hwmon/hwmon1/in0_lcrit_alarm", alarm)
    assert host.make_probe().read(0.0).throttling == expected


def write_cooling_device(host: FakeHost, number: int, kind: str, state: int) -> None:
    host.write(f"sys/class/thermal/cooling_device{number}/type", f"{kind}\n")
    host.write(f"sys/class/thermal/cooling_device{number}/cur_state", f"{state}\n")


def test_a_pi_5_reports_its_hottest_nvme_drive_and_its_fan(host: FakeHost) -> None:
    assert host.make_probe().read(0.0).sensors == {}
    for number, (chip, file, value) in enumerate(
        (("nvme", "temp1", "41850"), ("nvme", "temp1", "38850"), ("nvme", "temp1", ""), ("pwmfan", "fan1", "0"))
    ):
        host.write(f"sys/class/hwmon/hwmon{number}/name", f"{chip}\n")
        host.write(f"sys/class/hwmon/hwmon{number}/{file}_input", f"{value}\n")
    host.write("sys/class/hwmon/hwmon0/temp2_input", "66000\n")
    probe = host.make_probe()
    assert probe.read(0.0).sensors == {"nvme_temperature": 41.85, "fan_speed": 0.0}
    host.write("sys/class/hwmon/hwmon3/fan1_input", "2950\n")
    assert [probe.read(now).sensors["fan_speed"] for now in (2.0, 10.0)] == [0.0, 2950.0]


def test_throttling_is_read_from_cooling_devices_if_the_firmware_flags_are_missing(host: FakeHost) -> None:
    """Raspberry Pi OS 13 has no `get_throttled` file, only a low-voltage alarm and the cooling devices."""
    host.write("sys/class/hwmon/hwmon3/name", "rpi_volt\n")
    host.write("sys/class/hwmon/hwmon3/in0_lcrit_alarm", "0\n")
    write_cooling_device(host, 0, "pwm-fan", 4)
    write_cooling_device(host, 1, "cpufreq-cpu0", 4)
    probe = host.make_probe()
    assert probe.read(0.0).throttling == Throttling(frequency_capped=True, throttled=True, throttled_since_boot=True)
    write_cooling_device(host, 1, "cpufreq-cpu0", 0)
    assert probe.read(2.0).throttling == Throttling(throttled_since_boot=True)


def test_board_that_is_not_a_pi_reports_throttling_but_not_voltage(host: FakeHost) -> None:
    write_cooling_device(host, 0, "cpufreq-cpu4", 0)
    assert host.make_probe().read(0.0).throttling == Throttling(voltage_known=False)


def test_conntrack_usage_is_missing_until_the_module_is_loaded(host: FakeHost) -> None:
    probe = host.make_probe()
    assert probe.read(0.0).conntrack_used is None
    host.write("proc/sys/net/netfilter/nf_conntrack_count", "7680\n")
    host.write("proc/sys/net/netfilter/nf_conntrack_max", "8192\n")
    assert probe.read(2.0).conntrack_used == 0.94


def test_process_is_named_if_all_cores_stay_busy_at_a_low_load(host: FakeHost) -> None:
    probe = host.make_probe()
    for now in range(0, 40, 10):
        stat = PI_STAT.replace("running 26", "running 5").replace("blocked 3", "blocked 0")
        host.write("proc/stat", stat.replace("cpu  1000", f"cpu  {now * 400}"))
        host.set_process(7, "ffmpeg", started=1, ticks=now * 400)
        probe.top_processes.scan(partial(float, now))
        system = probe.read(now)
    assert [process.name for process in system.busiest] == ["ffmpeg"]


def test_unmounted_disk_is_reported_as_not_mounted(host: FakeHost, tmp_path: Path) -> None:
    (tmp_path / "my usb").mkdir()
    root = "23 1 179:2 / / rw - ext4 /dev/root rw\n"
    host.write("proc/self/mountinfo", root)
    probe = SystemProbe(
        ReportConfig(mounts=("/", f"{tmp_path}/my usb")), str(host.proc), str(host.sys), fstab=os.devnull
    )
    system = probe.read(0.0)
    assert [disk.mount for disk in system.disks] == ["/"]
    assert system.unread == (Unread(what=f"{tmp_path}/my usb", cause="not-mounted"),)
    host.write("proc/self/mountinfo", root + f"99 23 8:1 / {tmp_path}/my\\040usb rw - ext4 /dev/sda1 rw\n")
    system = probe.read(2.0)
    assert ([disk.mount for disk in system.disks], system.unread) == (["/", f"{tmp_path}/my usb"], ())


def test_temperature_sensor_without_a_value_is_reported(host: FakeHost) -> None:
    host.write("sys/class/thermal/thermal_zone0/type", "cpu-thermal")
    system = SystemProbe(ReportConfig(), str(host.proc), str(host.sys), fstab=os.devnull).read(0.0)
    assert Unread(what=f"{host.sys}/class/thermal/thermal_zone0/temp", cause="no-value") in system.unread


def test_directory_hidden_by_systemd_is_reported_as_inaccessible(host: FakeHost, tmp_path: Path) -> None:
    disk = f"98 23 8:1 / {tmp_path} rw - ext4 /dev/sda1 rw\n"
    host.write("proc/self/mountinfo", f"{disk}99 98 0:22 /systemd/inaccessible/dir {tmp_path} ro - tmpfs tmpfs rw\n")
    system = SystemProbe(ReportConfig(mounts=(str(tmp_path),)), str(host.proc), str(host.sys)).read(0.0)
    assert (system.disks, [unread.cause for unread in system.unread]) == ((), ["EACCES"])


def test_container_reports_its_own_load_instead_of_the_hosts(host: FakeHost, monkeypatch: pytest.MonkeyPatch) -> None:
    """lxcfs shows the container's CPU time, but the running task count of the whole host."""
    monkeypatch.setattr("vagus_agent.collectors.system._same_device", lambda _file, _directory: False)
    probe = host.make_probe()
    probe.read(0.0)
    host.write("proc/stat", PI_STAT.replace("1000 200 300 8000 400 10 20 70", "1050 200 300 8750 400 10 20 70", 1))
    probe.sample()
    system = probe.read(2.0)
    assert (system.runnable, system.blocked) == (None, None)
    # The container uses about 6% of four cores. The fake /proc also shows the host's 26 tasks and load average of 25,
    # which must be ignored.
    assert system.active_mean == pytest.approx(0.25)
    assert system.load1 < 0.3


def test_waiting_tasks_count_as_load_in_a_container_that_has_no_spare_cpu(host: FakeHost) -> None:
    for pid, state in ((40, "R"), (41, "D"), (42, "S"), (43, "R")):
        host.write(f"proc/{pid}/task/{pid}/stat", f"{pid} (a) b) {state} 1 1\n")
    host.write("proc/40/task/50/stat", "50 (thread) R 1 1\n")
    load = ContainerLoad(str(host.proc))
    assert load.update(2, 0.02, 2.0) == 4.0
    assert load.averages == (4.0, 4.0, 4.0)
    assert load.update(2, 0.5, 60.0) == 1.0
    assert load.averages[0] == pytest.approx(2.1, abs=0.01)


def test_usage_of_watched_processes_is_summed_by_name(host: FakeHost) -> None:
    hertz, page = os.sysconf("SC_CLK_TCK"), os.sysconf("SC_PAGE_SIZE")
    host.set_process(10, "tailscaled", started=5, ticks=0, pages=10)
    host.set_process(11, "k3s-server", started=6, ticks=0)
    host.set_process(12, "k3s-agent", started=6, ticks=0)
    host.set_process(13, "etcdctl", started=6, ticks=0)
    host.set_process(14, "a (b) c", started=7, ticks=0)
    probe = host.make_probe("tailscaled", "k3s", "etcd", "a (b) c")
    assert probe.read(0.0).processes == ()
    host.set_process(10, "tailscaled", started=5, ticks=hertz, pages=20)
    host.set_process(11, "k3s-server", started=6, ticks=2 * hertz)
    host.set_process(12, "k3s-agent", started=6, ticks=hertz)
    processes = {process.name: process for process in probe.read(2.0).processes}
    assert list(processes) == ["tailscaled", "k3s", "a (b) c"]
    assert (processes["tailscaled"].cpu, processes["tailscaled"].rss_bytes) == (0.5, 20 * page)
    assert (processes["k3s"].count, processes["k3s"].cpu) == (2, 1.5)


def test_watched_process_is_no_longer_reported_after_it_exits_even_if_its_pid_is_reused(host: FakeHost) -> None:
    host.set_process(10, "etcd", started=5, ticks=100)
    probe = host.make_probe("etcd")
    probe.read(0.0)
    assert probe.read(2.0).processes[0].count == 1
    host.kill(10)
    assert probe.read(4.0).processes == ()

    host.set_process(10, "etcd", started=900, ticks=1)
    times = [6.0 + 2 * step for step in range(PID_SLICES + 2)]
    assert [bool(probe.read(now).processes) for now in times][-1], "the process must be found within one full scan"
    host.set_process(10, "bash", started=2000, ticks=50_000)
    assert [probe.read(40.0 + 2 * step).processes for step in range(PID_SLICES + 2)] == [()] * (PID_SLICES + 2)


def test_zombie_process_is_not_reported(host: FakeHost) -> None:
    host.set_process(10, "etcd", started=5, ticks=100, state="Z")
    probe = host.make_probe("etcd")
    probe.read(0.0)
    assert probe.read(2.0).processes == ()


def test_importing_the_metrics_collector_loads_no_large_modules() -> None:
    code = (
        "import sys;"
        "from vagus_agent.collectors import etcd, system;"
        "from vagus_agent.collectors.checks import configured, ordered;"
        "from vagus_agent.overlay import localapi;"
        "sys.exit(', '.join({'grpc', 'etcd3', 'google.protobuf', 'pyroute2', 'http.client'} & sys.modules.keys()) or 0)"
    )
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=False)
    assert (result.returncode, result.stderr) == (0, "")


@pytest.mark.parametrize(
    ("line", "kills"), [("oom_kill 3\n", 3), ("oom_kill 0\n", 0), ("", None), ("oom_kill x\n", None)]
)
def test_oom_kills_are_read_from_vmstat(host: FakeHost, line: str, kills: int | None) -> None:
    host.write("proc/vmstat", f"pswpin 0\npswpout 0\n{line}")
    assert host.make_probe().read(0.0).oom_kills == kills
