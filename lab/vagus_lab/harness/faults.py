"""Named faults with string arguments, for the demo's command line and `Lab.fault`."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from vagus_lab.harness.namespaces import LabError

if TYPE_CHECKING:
    from vagus_lab.harness.lab import Lab


@dataclasses.dataclass(frozen=True)
class LabFault:
    """A fault that can be injected into the lab.

    `usage` lists the arguments, with optional ones in brackets. Two hosts select that pair, one host selects all of its
    pairs, and no host selects every pair.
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
        "[HOST [HOST]]", "the overlay's packets vanish silently", lambda lab, *h: lab.cut("overlay", *h)
    ),
    "overlay-mend": LabFault(
        "[HOST [HOST]]", "ends cuts, losses and the relay", lambda lab, *h: lab.restore("overlay", *h)
    ),
    "overlay-loss": LabFault(
        "PERCENT [HOST [HOST]]",
        "the overlay loses a share, both ways",
        lambda lab, p, *h: lab.loss("overlay", float(p) / 100, *h),
    ),
    "overlay-one-way": LabFault(
        "HOST HOST", "nothing passes from the first to the second", lambda lab, *h: lab.cut("overlay", *h, one_way=True)
    ),
    "overlay-narrow": LabFault(
        "BYTES [HOST [HOST]]",
        "the overlay swallows packets of more bytes, silently",
        lambda lab, size, *h: lab.narrow("overlay", int(size), *h),
    ),
    "overlay-gone": LabFault(
        "HOST", "the overlay's daemon and interface vanish", lambda lab, host: lab.kill_overlay(host)
    ),
    "overlay-back": LabFault("HOST", "and come back", lambda lab, host: lab.restart_overlay(host)),
    "degrade": LabFault("[HOST [HOST]] [DELAY_MS [JITTER_MS [LOSS_PERCENT]]]", "overlay by a relay (DERP)", _degrade),
    "backup-cut": LabFault(
        "[HOST [HOST]]", "the backup's packets vanish silently", lambda lab, *h: lab.cut("backup", *h)
    ),
    "backup-mend": LabFault("[HOST [HOST]]", "and pass again", lambda lab, *h: lab.restore("backup", *h)),
    "backup-loss": LabFault(
        "PERCENT [HOST [HOST]]",
        "the backup loses a share, both ways",
        lambda lab, p, *h: lab.loss("backup", float(p) / 100, *h),
    ),
    "host-freeze": LabFault("HOST", "every process of the host stops (SIGSTOP)", lambda lab, host: lab[host].freeze()),
    "host-thaw": LabFault("HOST", "and goes on", lambda lab, host: lab[host].thaw()),
    "host-kill": LabFault("HOST", "power cut", lambda lab, host: lab.kill_host(host)),
    "host-boot": LabFault("HOST", "power back: tunnels and agent", lambda lab, host: lab.boot_host(host)),
    "agent-kill": LabFault("HOST", "SIGKILL to the agent", lambda lab, host: lab.process(host, "agent").kill()),
    "agent-start": LabFault("HOST", "the agent again", lambda lab, host: lab.start_agents(host)),
    "broker-kill": LabFault("", "SIGKILL to mosquitto", lambda lab: lab.kill_broker()),
    "broker-start": LabFault("", "mosquitto again, with what it saved", lambda lab: lab.start_broker()),
    "controller-kill": LabFault("", "SIGKILL to the controller", lambda lab: lab.kill_controller()),
    "controller-start": LabFault("", "the controller again", lambda lab: lab.start_controller()),
    "controller-cut": LabFault("", "the controller's broker traffic vanishes", lambda lab: lab.cut_controller()),
    "controller-mend": LabFault("", "and passes again", lambda lab: lab.cut_controller(False)),
    "etcd-kill": LabFault("HOST", "SIGKILL to the member", lambda lab, host: lab.process(host, "etcd").kill()),
    "etcd-start": LabFault("HOST", "the member again, with its data", lambda lab, host: lab.restart_etcd(host)),
    "etcd-freeze": LabFault("HOST", "SIGSTOP to the member", lambda lab, host: lab.process(host, "etcd").freeze()),
    "etcd-thaw": LabFault("HOST", "and goes on", lambda lab, host: lab.process(host, "etcd").thaw()),
    "hog": LabFault(
        "HOST [TASKS [SECONDS]]",
        "busy processes, 25 for 60 s unless said otherwise",
        lambda lab, host, tasks="25", seconds="60": lab[host].hog(int(tasks), float(seconds)),
    ),
}
# These faults need a `HomesLab`, because only its sites have routers.
ROUTER_FAULTS: Mapping[str, LabFault] = {
    "router-reboot": LabFault(
        "HOME", "its router forgets every connection", lambda lab, home: lab.router(home).reboot()
    ),
    "router-address": LabFault("HOME", "and gets a new public address", lambda lab, home: lab.renumber(home)),
    "direct-cut": LabFault(
        "HOME HOME", "no packet passes directly between them", lambda lab, a, b: lab.router(a).block(lab.router(b))
    ),
    "direct-mend": LabFault("HOME HOME", "and they pass again", lambda lab, a, b: lab.router(a).unblock(lab.router(b))),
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
