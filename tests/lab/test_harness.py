"""Tests the lab's own instruments, since a broken one would hide bugs from tests, demo and benchmarks."""

from __future__ import annotations

import itertools
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from vagus_lab.fleet import until
from vagus_lab.harness import EtcdWatch, HostSpec, Lab, LabError, TcpStream, UdpStream, sweep
from vagus_lab.harness.faults import inject_fault

THREE = (
    HostSpec("pi1", "tokyo", {"etcd"}),
    HostSpec("pi2", "austin", {"etcd"}),
    HostSpec("vps", "frankfurt", {"etcd"}),
)


@pytest.fixture(scope="module")
def shared() -> Iterator[Lab]:
    """Run three hosts with static routes. A test that breaks something must restore it."""
    with Lab(THREE, static_routes=True) as lab:
        yield lab


@pytest.fixture
def lab(shared: Lab) -> Iterator[Lab]:
    yield shared
    shared.restore("overlay")


def processes_of(directory: Path) -> list[str]:
    """Return the command lines of all processes on this machine that mention `directory`."""
    lines = []
    for entry in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            line = entry.read_bytes().replace(b"\0", b" ").decode()
        except OSError:
            continue
        if directory.name in line:
            lines.append(line)
    return lines


def test_lab_counts_packets_that_leave_a_host_unencrypted(lab: Lab) -> None:
    before = lab.leaks()
    assert lab["pi1"].ping(lab["pi2"].service).answered == 3
    assert lab.leaks() == before
    for unassigned in ("10.118.0.99", "fd76::99"):
        lab["pi1"].ping(unassigned, timeout_s=0.1)
    assert lab.leaks() == before + 6


def test_cut_drops_packets_silently_and_only_on_the_chosen_link(lab: Lab) -> None:
    pi1, pi2, vps = lab["pi1"], lab["pi2"], lab["vps"]
    lab.cut("overlay", "pi1", "pi2")
    for address in (pi2.service, pi2.service6):
        pings = pi1.ping(address, timeout_s=0.3)
        assert (pings.answered, pings.errors) == (0, [])
    assert pi1.ping(vps.service).answered == 3
    assert pi1.ping(pi2.backup).answered == 3


def test_relayed_pair_stays_on_the_relay_when_direct_packets_arrive_late(lab: Lab) -> None:
    tunnels = itertools.cycle([lab.process(name, "wireguard-overlay") for name in ("pi1", "pi2")])
    with UdpStream(lab, "pi1", "pi2"), UdpStream(lab, "pi2", "pi1"), ThreadPoolExecutor() as pool:
        for _ in range(10):
            change = pool.submit(lab.degrade, "pi1", "pi2", delay_s=0.05, jitter_s=0.0)
            # Stall the tunnels in turn, as a busy machine does, so that direct packets queue up during the change.
            while not change.done():
                tunnel = next(tunnels)
                tunnel.freeze()
                time.sleep(0.02)
                tunnel.thaw()
            change.result()
            pings = lab["pi1"].ping(lab["pi2"].service)
            assert all(rtt is not None and rtt >= 0.1 for rtt in pings.rtts), pings
            lab.restore("overlay", "pi1", "pi2")


def packets_sent(lab: Lab, name: str) -> int:
    """Return how many packets have left the host for the internet."""
    lines = Path(f"/proc/{lab[name].pid}/net/dev").read_text().splitlines()
    return next(int(line.split(":")[1].split()[9]) for line in lines if line.strip().startswith("wan0:"))


def test_udp_test_streams_measure_the_interruption_when_the_overlay_is_cut(lab: Lab) -> None:
    with UdpStream(lab, "pi1", "pi2") as udp4, UdpStream(lab, "vps", "pi1", ipv6=True) as udp6:
        cut_at = lab.cut("overlay")
        before = {name: packets_sent(lab, name) for name in ("pi1", "vps")}
        time.sleep(0.3)
        # Keep the cut until both hosts have really sent packets into it. A sender that got no CPU during the cut would
        # send them afterwards, and the stream would show no loss.
        until(lambda: all(packets_sent(lab, name) > sent + 60 for name, sent in before.items()), "both hosts send")
        restored_at = lab.restore("overlay")
        for stream in (udp4, udp6):
            until(lambda stream=stream: stream.arrivals()[-1].sent > restored_at, "the stream continues")
        for stream in (udp4, udp6):
            assert stream.gap(cut_at).seconds > 0.25
            assert stream.gap(cut_at).lost > 40
            assert stream.lost_s(cut_at) > 0.2


def test_one_way_cut_drops_one_direction(lab: Lab) -> None:
    with UdpStream(lab, "pi1", "pi2") as forward, UdpStream(lab, "pi2", "pi1") as reverse:
        cut_at = lab.cut("overlay", "pi1", "pi2", one_way=True)
        time.sleep(0.4)
        until = time.monotonic()
        time.sleep(0.5)
        assert forward.gap(cut_at, until).seconds > 0.3
        assert reverse.gap(cut_at, until).lost == 0


def test_simulated_loss_drops_the_configured_share_of_packets(lab: Lab) -> None:
    lab.loss("overlay", 0.3, "pi1", "pi2", one_way=True)
    with UdpStream(lab, "pi1", "pi2", interval_s=0.002) as stream:
        until(lambda: stream.arrivals()[-1].seq >= 750, "enough datagrams for a stable share")
        arrivals = stream.arrivals()
    share = 1 - len(arrivals) / (arrivals[-1].seq + 1)
    assert 0.2 < share < 0.4


def test_tcp_stream_detects_a_broken_connection(lab: Lab) -> None:
    with TcpStream(lab, "pi1", "pi2") as stream:
        assert (stream.alive, stream.connections(), stream.ended()) == (True, 1, "")
        assert stream.four_tuple[0] == lab["pi1"].service
        [server] = [process for name, process in lab["pi2"].processes.items() if name.startswith("tcp-serve")]
        server.kill()
        until(lambda: not stream.alive, "the connection ends")
        assert stream.ended()


def test_fake_tailscale_api_rejects_wrong_host_header(lab: Lab) -> None:
    script = (
        "import socket,sys; s = socket.socket(socket.AF_UNIX); s.connect('/var/run/tailscale/tailscaled.sock');"
        "s.sendall(b'GET /localapi/v0/status HTTP/1.1\\r\\nHost: ' + sys.argv[1].encode() + b'\\r\\n\\r\\n');"
        "sys.stdout.write(s.makefile().readline())"
    )
    for host, status in (("local-tailscaled.sock", "200"), ("localhost:8080", "403")):
        assert status in lab["pi1"].run([sys.executable, "-I", "-S", "-c", script, host]).stdout


def test_labs_etcd_monitor_detects_a_frozen_member(lab: Lab) -> None:
    lab.start_etcd()
    with EtcdWatch(lab) as watch:
        until(
            lambda: (
                {reading.member for reading in watch.readings() if reading.read_s is not None} == {"pi1", "pi2", "vps"}
            ),
            "every member answers",
        )

        def latest_leaders() -> set[str]:
            return set({reading.member: reading.leader for reading in watch.readings()}.values())

        # With etcd's default timers, a busy machine may cause an election at any time.
        until(
            lambda: len(leaders := latest_leaders()) == 1 and leaders.isdisjoint({"", "0"}),
            "all members name the same leader",
        )
        frozen = time.monotonic()
        inject_fault(lab, "etcd-freeze", "pi1")
        # If pi1 was the leader, reads on the other members also fail during the election.
        until(
            lambda: "pi1" in {reading.member for reading in watch.failed_reads(frozen)},
            "the watch notices that pi1 is silent",
        )


INVALID_FAULTS = (
    (("overlay-kut",), "no fault"),
    (("host-kill",), "usage"),
    (("overlay-cut", "pi9"), "no host"),
    (("hog", "pi1", "x"), "usage"),
)


@pytest.mark.parametrize(("args", "message"), INVALID_FAULTS)
def test_invalid_fault_command_raises_a_helpful_error(lab: Lab, args: tuple[str, ...], message: str) -> None:
    with pytest.raises(LabError, match=message):
        inject_fault(lab, *args)


_VICTIM = """
import time
from vagus_lab.harness import HostSpec, Lab
with Lab([HostSpec("pi1"), HostSpec("vps", roles={"broker"})]) as lab:
    lab.start_broker()
    lab["pi1"].freeze()
    print(lab.dir, lab["pi1"].pid, lab["vps"].pid, flush=True)
    time.sleep(60)
"""


def test_lab_is_cleaned_up_after_its_parent_process_is_killed() -> None:
    argv = [sys.executable, "-c", _VICTIM]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as victim:
        assert victim.stdout is not None
        directory, *pids = victim.stdout.readline().split()
        assert Path(directory).is_dir()
        victim.send_signal(signal.SIGKILL)
        victim.wait(20)
    until(lambda: processes_of(Path(directory)) == [], "the lab's processes are gone")
    until(lambda: not any(Path("/proc", pid).exists() for pid in pids), "the lab's hosts are gone")
    sweep()
    until(lambda: not Path(directory).exists(), "the lab's directory is gone")  # another test run may be removing it
    assert not list(Path("/sys/fs/cgroup").glob(f"**/{Path(directory).name}"))
