"""Prepares two nodes in the virtual machine for a test of packet copies."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Iterator

from kernel.homes import NODES, KernelFleet
from kernel.machine import VM_TIMEOUT_S
from lab.copies import list_rules_script, rules_copy_from
from vagus_lab import polling
from vagus_lab.harness.hosts import HERE

_PORT = 7002
_FOLDER = "/opt/vagus/current/bin"
# This fleet has no controller to allow copies. So this program allows them, and then runs the agent unchanged.
_AGENT = f"""
from vagus_agent.__main__ import main
from vagus_agent.failover.selection.selector import PathSelector

assert isinstance(PathSelector.may_copy, property)
PathSelector.may_copy = frozenset({list(NODES)})
raise SystemExit(main())
"""
_DROP_IN = f"[Service]\nExecStart=\nExecStart=/opt/vagus/current/bin/python {_FOLDER}/copying-agent run"
_LAST_SENT = """
import json, pathlib, stream
def read(name):
    return pathlib.Path("/run/streams", name).read_bytes()
times = []
for version in "46":
    data = read("udp" + version)
    arrivals = stream.ARRIVAL.iter_unpack(data[: len(data) - len(data) % stream.ARRIVAL.size])
    receipts = [json.loads(line) for line in read("tcp" + version).split(b"\\n")[:-1] if line.startswith(b"[")]
    times += [max((item[2] for item in arrivals), default=0), max((item[1] for item in receipts), default=0)]
print(json.dumps(times))
"""


@contextlib.contextmanager
def copying_allowed(fleet: KernelFleet, *names: str) -> Iterator[None]:
    """Restart the nodes' agents with permission to copy packets. They keep the sandbox of the shipped unit.

    Without a controller, a pair that has left the overlay never returns. So undo earlier moves, and forbid new ones.
    """
    drop_ins = [f"/etc/systemd/system/vagus-agent@{name}.service.d/copying.conf" for name in names]
    settings = " ".join(f"/etc/vagus/{name}/agent.toml" for name in names)
    fleet.systemctl("stop", "vagus-agent", *names)
    fleet.machine.write(f"{_FOLDER}/copying-agent", _AGENT)
    for name, file in zip(names, drop_ins, strict=True):
        fleet.machine.write(file, _DROP_IN)
        fleet.machine.run(f"rm -f /var/lib/vagus-agent/{name}/state.json")
        fleet.run(name, "sh -c 'ip route flush table 5180; ip -6 route flush table 5180'", check=False)
    fleet.machine.run(f"sed -i '1i reflex = \"off\"' {settings}; systemctl daemon-reload")
    try:
        fleet.systemctl("start", "vagus-agent", *names)
        yield
    finally:
        fleet.machine.run(f"sed -i 1d {settings}; rm {' '.join(drop_ins)}; systemctl daemon-reload")
        fleet.systemctl("restart", "vagus-agent", *names)


@contextlib.contextmanager
def frozen_while_copying(fleet: KernelFleet, a: str, b: str) -> Iterator[None]:
    """Suspend the pair's agents at a moment when both route over the overlay and copy to the backup."""

    def is_ready() -> bool:
        return all(
            "dev tailscale0" in fleet.run(name, f"ip route get 10.118.0.{NODES[peer]}")
            and rules_copy_from(fleet.run(name, f"sh -c '{list_rules_script(peer)}'", check=False), "tailscale0")
            for name, peer in ((a, b), (b, a))
        )

    def freeze_if_ready() -> contextlib.ExitStack | None:
        with contextlib.ExitStack() as thaw:
            fleet.systemctl("kill -s STOP", "vagus-agent", a, b)
            thaw.callback(fleet.systemctl, "kill -s CONT", "vagus-agent", a, b)
            return thaw.pop_all() if is_ready() else None

    with polling.until(lambda: is_ready() and freeze_if_ready(), fleet.logs, VM_TIMEOUT_S, every_s=2.0):
        yield


@contextlib.contextmanager
def streams(fleet: KernelFleet, a: str, b: str) -> Iterator[Callable[[], list[float]]]:
    """Run UDP and TCP from `a` to `b`, over IPv4 and IPv6.

    Yield a function that returns when each stream's newest delivered data was sent, on the machine's monotonic clock.
    The time is 0 for a stream that has delivered nothing yet.
    """

    def start(name: str, arguments: str) -> None:
        # The guest's shell waits for a command's output, so redirect it.
        fleet.run(name, f"python3 -IS {_FOLDER}/stream.py {arguments} >/dev/null 2>&1 & echo $! >>/run/streams/pids")

    fleet.machine.write(f"{_FOLDER}/stream.py", (HERE / "stream.py").read_text())
    fleet.machine.run("mkdir /run/streams; cd /run/streams; touch udp4 udp6 tcp4 tcp6")
    fleet.run(b, f"nft add rule inet firewall input meta l4proto '{{ tcp, udp }}' th dport {_PORT} accept")
    # This overlay is Ethernet, where IPv6 does not answer neighbour solicitations for the addresses on `lo`.
    for name, peer in ((a, b), (b, a)):
        mac = fleet.run(peer, "cat /sys/class/net/tailscale0/address").strip()
        fleet.run(name, f"ip neighbour replace fd76::{NODES[peer]} lladdr {mac} dev tailscale0")
    networks = {4: "10.118.0.", 6: "fd76::"}
    try:
        for version, network in networks.items():
            start(b, f"udp-recv {network}{NODES[b]} {_PORT} /run/streams/udp{version}")
            start(b, f"tcp-serve {network}{NODES[b]} {_PORT}")
        polling.until(lambda: fleet.run(b, "ss -ltun").count(f":{_PORT} ") == 4, fleet.logs, VM_TIMEOUT_S, every_s=2.0)
        for version, network in networks.items():
            ends = f"{network}{NODES[a]} {network}{NODES[b]} {_PORT}"
            start(a, f"udp-send {ends} 0.25")
            start(a, f"tcp-send {ends} 0.25 /run/streams/tcp{version}")
        yield lambda: json.loads(fleet.python(a, _LAST_SENT))
    finally:
        fleet.machine.run("kill $(cat /run/streams/pids); rm -r /run/streams", check=False)
