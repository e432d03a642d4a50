"""The situations in the gallery. Each starts with a healthy fleet, and its docstring says what happens."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from browser.gallery.site import GallerySite
from browser.reference_fleet import REFERENCE, THREE, Sites
from vagus_controller.models.records import DrillRequest, Severity

Story = Callable[[GallerySite], None]


class Situation(NamedTuple):
    """`node` and `pair` are the subjects that an operator would look at. `options` go to `GalleryFleet`."""

    story: Story
    node: str = "tokyo-1"
    pair: str = "berlin-1--tokyo-1"
    sites: Sites = REFERENCE
    options: Mapping[str, Any] = {}


def well(site: GallerySite) -> None:
    """Nothing is wrong."""


def new_fleet(site: GallerySite) -> None:
    """The first two of three nodes have just been installed, and there is no notification channel yet."""


def node_cut(site: GallerySite) -> None:
    """Tailscale fails on tokyo-1."""
    site.fleet.set_path("overlay", ["tokyo-1"], cut=True)
    site.fleet.run(40)


def recovering(site: GallerySite) -> None:
    """Tailscale failed on tokyo-1, and has worked again for 20 s."""
    node_cut(site)
    site.fleet.set_path("overlay", ["tokyo-1"], cut=False)
    site.fleet.run(20)


def recovered(site: GallerySite) -> None:
    """Tailscale failed on tokyo-1, and has worked again for four minutes."""
    recovering(site)
    site.fleet.run(220)


def overlay_down(site: GallerySite) -> None:
    """Tailscale fails on every node."""
    site.fleet.cut_everywhere("overlay")
    site.fleet.run(40)


def backup_down(site: GallerySite) -> None:
    """The backup network fails on tokyo-1, while Tailscale works."""
    site.fleet.set_path("backup", ["tokyo-1"], cut=True)
    site.fleet.run(70)


def no_path(site: GallerySite) -> None:
    """Both paths between berlin-1 and tokyo-1 fail."""
    for path in ("overlay", "backup"):
        site.fleet.cut("berlin-1", "tokyo-1", path)
    site.fleet.run(40)


def lossy(site: GallerySite) -> None:
    """Tailscale loses 15 % of the packets from berlin-1 to tokyo-1."""
    site.fleet.lose("berlin-1", "tokyo-1", "overlay", 0.15)
    site.fleet.run(90)


def blocked_port(site: GallerySite) -> None:
    """A firewall on tokyo-1 blocks etcd's peer port on the backup network."""
    site.fleet.block_port("berlin-1", "tokyo-1", "backup", 2380)
    site.fleet.run(70)


def agent_stopped(site: GallerySite) -> None:
    """The agent of tokyo-1 crashes, while the machine keeps running."""
    site.fleet.agent_crashes("tokyo-1", reboot=False)
    site.fleet.run(40)


def home_offline(site: GallerySite) -> None:
    """The home in Tokyo loses power."""
    site.fleet.power_off(*site.fleet.sites["tokyo"])
    site.fleet.run(40)


def quorum_lost(site: GallerySite) -> None:
    """The home in Tokyo loses power, and then etcd stops on berlin-1."""
    home_offline(site)
    site.fleet.etcd_stops("berlin-1")
    site.fleet.run(20)


def etcd_stopped(site: GallerySite) -> None:
    """etcd stops on tokyo-1."""
    site.fleet.etcd_stops("tokyo-1")
    site.fleet.run(70)


def spike(site: GallerySite) -> None:
    """The load of tokyo-1 rises to 25."""
    site.fleet.controller.tasks["tokyo-1"] = 25
    site.fleet.run(60)


def machine_faults(site: GallerySite) -> None:
    """tokyo-1 has an acknowledged failed unit. Its disk then fills and stops k3s, and a unit fails on berlin-1."""
    fleet, machines = site.fleet, site.fleet.controller
    machines.failed_units["tokyo-1"] = ("smartmontools.service",)
    fleet.run(150)
    site.type("ack 1")
    machines.disk_used["tokyo-1"] = 1.0
    machines.failed_units["berlin-1"] = ("pihole-FTL.service",)
    fleet.run(60)
    machines.failed_units["tokyo-1"] += ("k3s.service",)
    fleet.run(150)


def many_faults(site: GallerySite) -> None:
    """Twelve backup jobs fail on tokyo-1, and one unit on berlin-1."""
    failed = site.fleet.controller.failed_units
    failed["tokyo-1"] = tuple(f"restic-backup@dataset-{number}.service" for number in range(1, 13))
    failed["berlin-1"] = ("jellyfin.service",)
    site.fleet.run(150)


def busy_week(site: GallerySite) -> None:
    """An operator changes some settings. On tokyo-1, units fail, the disk fills up, and then Tailscale fails."""
    machines = site.fleet.controller
    for command in (
        "thresholds change --node tokyo-1 --disk 80 --temperature 70",
        "health ignore cpu --node tokyo-1",
        "health ignore systemd-networkd-wait-online.service",
    ):
        site.type(command)
    machines.event_log.event("tokyo-1", "tailscale", "tokyo-1", "tailscale: backend is Running", Severity.WARNING)
    machines.failed_units["tokyo-1"] = ("pihole-FTL.service", "zigbee2mqtt.service")
    machines.disk_used["tokyo-1"] = 0.97
    site.fleet.run(150)
    site.type("ack 1")
    node_cut(site)


def broker_down(site: GallerySite) -> None:
    """The MQTT broker stops."""
    site.fleet.broker_stops()
    site.session.broker = ""
    site.fleet.run(70)


def drill(site: GallerySite) -> None:
    """An operator runs a drill between berlin-1 and tokyo-1."""
    site.operator.drill(DrillRequest(scope="pair", target="berlin-1--tokyo-1"), who="ana")
    site.fleet.run(40)


def paused(site: GallerySite) -> None:
    """An operator pauses automatic failover for the fleet, and then Tailscale fails on tokyo-1."""
    site.type("pause --fleet --for 2h --reason 'router upgrade'")
    site.fleet.run(4)
    node_cut(site)


def approval(site: GallerySite) -> None:
    """The controller only recommends moves, and Tailscale fails on tokyo-1."""
    node_cut(site)


def three_nodes(site: GallerySite) -> None:
    """Tailscale fails on tokyo-1 in a fleet of three nodes, whose agents run their real probers."""
    node_cut(site)


def bad_day(site: GallerySite) -> None:
    """The VPS goes down, Tailscale fails on austin-2 and between two nodes in Berlin, and berlin-4 is overloaded."""
    fleet = site.fleet
    fleet.power_off("vps")
    fleet.set_path("overlay", ["austin-2"], cut=True)
    fleet.cut("berlin-2", "berlin-3", "overlay")
    fleet.controller.tasks["berlin-4"] = 25
    fleet.run(60)


SITUATIONS = {
    situation.story.__name__.replace("_", "-"): situation
    for situation in (
        Situation(well),
        Situation(new_fleet, "austin-1", "austin-1--berlin-1", THREE, {"absent": ("tokyo-1",)}),
        Situation(node_cut),
        Situation(three_nodes, sites=THREE, options={"probed": True}),
        Situation(recovering),
        Situation(recovered),
        Situation(overlay_down),
        Situation(backup_down),
        Situation(no_path),
        Situation(lossy),
        Situation(blocked_port),
        Situation(agent_stopped),
        Situation(home_offline),
        Situation(quorum_lost, "berlin-1", "austin-1--berlin-1"),
        Situation(etcd_stopped),
        Situation(spike),
        Situation(machine_faults, sites=THREE),
        Situation(many_faults, sites=THREE),
        Situation(busy_week, sites=THREE),
        Situation(broker_down),
        Situation(drill),
        Situation(paused),
        Situation(approval, options={"mode": "recommend"}),
        Situation(bad_day, "austin-2", "austin-2--lima-1"),
    )
}
