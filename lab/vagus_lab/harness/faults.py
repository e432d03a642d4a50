"""Named faults with string arguments, for the demo's command line and the tests."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping

from vagus_lab.harness.lab import Lab
from vagus_lab.harness.namespaces import LabError


@dataclasses.dataclass(frozen=True)
class LabFault:
    """A fault that can be injected into the lab.

    `usage` lists the arguments, with optional ones in brackets. If the arguments name two hosts, the fault affects that
    pair. If they name one host, it affects all pairs of that host. If they name no host, it affects every pair.
    """

    usage: str
    help: str
    inject: Callable[..., object]


def _degrade(lab: Lab, *args: str) -> None:
    hosts = [arg for arg in args if arg in lab.hosts]
    numbers = [float(arg) for arg in args if arg not in lab.hosts]
    delay_ms, jitter_ms, loss_percent = (*numbers, *(150.0, 30.0, 0.0)[len(numbers) :])
    a, b = (*hosts, None, None)[:2]
    lab.degrade(a, b, delay_s=delay_ms / 1000, jitter_s=jitter_ms / 1000, loss=loss_percent / 100)


FAULTS: Mapping[str, LabFault] = {
    "overlay-cut": LabFault(
        "[HOST [HOST]]", "silently drop the overlay's packets", lambda lab, *h: lab.cut("overlay", *h)
    ),
    "overlay-restore": LabFault(
        "[HOST [HOST]]",
        "end the overlay's cuts, loss, MTU limits and relaying",
        lambda lab, *h: lab.restore("overlay", *h),
    ),
    "overlay-loss": LabFault(
        "PERCENT [HOST [HOST]]",
        "drop some overlay packets in both directions",
        lambda lab, p, *h: lab.loss("overlay", float(p) / 100, *h),
    ),
    "overlay-one-way": LabFault(
        "HOST HOST",
        "drop overlay packets from the first host to the second",
        lambda lab, *h: lab.cut("overlay", *h, one_way=True),
    ),
    "overlay-mtu": LabFault(
        "BYTES [HOST [HOST]]",
        "silently drop larger overlay packets",
        lambda lab, size, *h: lab.narrow("overlay", int(size), *h),
    ),
    "overlay-kill": LabFault(
        "HOST", "kill the overlay's daemon and interface", lambda lab, host: lab.kill_overlay(host)
    ),
    "overlay-start": LabFault("HOST", "start the overlay's daemon again", lambda lab, host: lab.restart_overlay(host)),
    "degrade": LabFault(
        "[HOST [HOST]] [DELAY_MS [JITTER_MS [LOSS_PERCENT]]]", "send the overlay through a slow relay (DERP)", _degrade
    ),
    "backup-cut": LabFault(
        "[HOST [HOST]]", "silently drop the backup's packets", lambda lab, *h: lab.cut("backup", *h)
    ),
    "backup-restore": LabFault(
        "[HOST [HOST]]", "end the backup's cuts and loss", lambda lab, *h: lab.restore("backup", *h)
    ),
    "backup-loss": LabFault(
        "PERCENT [HOST [HOST]]",
        "drop some backup packets in both directions",
        lambda lab, p, *h: lab.loss("backup", float(p) / 100, *h),
    ),
    "host-freeze": LabFault("HOST", "suspend all its processes (SIGSTOP)", lambda lab, host: lab[host].freeze()),
    "host-thaw": LabFault("HOST", "resume all its processes", lambda lab, host: lab[host].thaw()),
    "host-kill": LabFault("HOST", "cut the host's power", lambda lab, host: lab.kill_host(host)),
    "host-boot": LabFault("HOST", "boot the host with its tunnels and agent", lambda lab, host: lab.boot_host(host)),
    "agent-kill": LabFault("HOST", "kill the agent (SIGKILL)", lambda lab, host: lab.process(host, "agent").kill()),
    "agent-start": LabFault("HOST", "start the agent", lambda lab, host: lab.start_agents(host)),
    "broker-kill": LabFault("", "kill mosquitto (SIGKILL)", lambda lab: lab.kill_broker()),
    "broker-start": LabFault("", "start mosquitto with its saved data", lambda lab: lab.start_broker()),
    "controller-kill": LabFault("", "kill the controller (SIGKILL)", lambda lab: lab.kill_controller()),
    "controller-start": LabFault("", "start the controller", lambda lab: lab.start_controller()),
    "controller-cut": LabFault("", "cut the controller off from its broker", lambda lab: lab.cut_controller()),
    "controller-restore": LabFault("", "reconnect the controller to its broker", lambda lab: lab.cut_controller(False)),
    "etcd-kill": LabFault("HOST", "kill the etcd member (SIGKILL)", lambda lab, host: lab.process(host, "etcd").kill()),
    "etcd-start": LabFault("HOST", "start the etcd member with its data", lambda lab, host: lab.restart_etcd(host)),
    "etcd-freeze": LabFault(
        "HOST", "suspend the etcd member (SIGSTOP)", lambda lab, host: lab.process(host, "etcd").freeze()
    ),
    "etcd-thaw": LabFault("HOST", "resume the etcd member", lambda lab, host: lab.process(host, "etcd").thaw()),
    "hog": LabFault(
        "HOST [TASKS [SECONDS]]",
        "run busy processes (default: 25 for 60 s)",
        lambda lab, host, tasks="25", seconds="60": lab[host].hog(int(tasks), float(seconds)),
    ),
}
# These faults act on home routers, which exist only in a `HomesLab`.
ROUTER_FAULTS: Mapping[str, LabFault] = {
    "router-reboot": LabFault(
        "HOME", "reboot the router, which loses its NAT entries", lambda lab, home: lab.router(home).reboot()
    ),
    "router-address": LabFault(
        "HOME", "reboot the router with a new public address", lambda lab, home: lab.renumber(home)
    ),
    "direct-cut": LabFault(
        "HOME HOME", "drop direct traffic between two homes", lambda lab, a, b: lab.router(a).block(lab.router(b))
    ),
    "direct-restore": LabFault(
        "HOME HOME", "allow direct traffic between two homes", lambda lab, a, b: lab.router(a).unblock(lab.router(b))
    ),
}


def inject_fault(lab: Lab, name: str, *args: str, available: Mapping[str, LabFault] = FAULTS) -> object:
    """Inject the fault `name`. Raise `LabError` with a usage hint if the name or an argument is invalid."""
    fault = available.get(name)
    if fault is None:
        raise LabError(f"no fault {name!r}; there are:\n{fault_help(available)}")
    try:
        return fault.inject(lab, *args)
    except (TypeError, ValueError) as error:
        raise LabError(f"usage: {name} {fault.usage} ({error})") from None


def fault_help(available: Mapping[str, LabFault] = FAULTS) -> str:
    return "\n".join(f"  {f'{name} {fault.usage}':66} {fault.help}" for name, fault in available.items())
