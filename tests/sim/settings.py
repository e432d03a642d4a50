"""The configuration of the simulated fleet, with timeouts short enough for a one-minute schedule."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import cache
from ipaddress import ip_address, ip_network

from vagus_agent import config as agent
from vagus_agent.config import METERED_IDLE_INTERVAL_S
from vagus_controller import config as controller
from vagus_protocol.signing import node_key

FLEET = "sim"
FLEET_KEY = b"f" * 32
PROBE_KEY = b"p" * 32
PATHS = ("overlay", "backup")
# The name of the metered third path, which only some schedules have.
METERED_PATH = "lte"
NODES = ("a", "b", "c", "d", "e")
# The nodes of `layouts.py`.
_LAYOUT_NODES = ("vps", "pi1", "pi2", "pi3", "pi4", "pi5", "pi6", "pi7", "pi8")
CONTROLLERS = ("north", "south")

FAILBACK_HOLD_S = 4.0
PAUSE_S = 8.0

# The maintenance windows, and the drill schedule in cron syntax: 03:00 and 05:00 on Thursdays and Sundays. The Sunday
# drill at 03:00 deliberately falls inside the fleet's maintenance window.
WINDOWS = (
    controller.Window(at="sun 02:00-04:00", reason="the fleet's"),
    controller.Window(at="sat 02:00-04:00", reason="a's", scope="node", target="a"),
)
DRILLS = "0 3,5 * * 0,4"


def _wall(day: int, hour: int, minute: int = 0, second: int = 0) -> float:
    """Return a Unix timestamp in the first full week of 2026. `day` 0 is Monday."""
    return datetime(2026, 1, 5 + day, hour, minute, second, tzinfo=UTC).timestamp()


# The named times to which a clock fault can set a controller's wall clock.
MOMENTS = {
    "right": _wall(2, 12),
    "in the fleet's window": _wall(6, 2, 30),
    "before a drill in the fleet's window": _wall(6, 2, 59, 58),
    "before the fleet's window": _wall(6, 1, 59, 57),
    "late in the fleet's window": _wall(6, 3, 59, 57),
    "in a's window": _wall(5, 3),
    "before a drill": _wall(3, 4, 59, 58),
    "never set": 100.0,
}


def in_window(node: str, wall: float) -> bool:
    """Return whether a maintenance window covers the node at the Unix time `wall`."""
    moment = datetime.fromtimestamp(wall, UTC)
    days = (5, 6) if node == "a" else (6,)
    return moment.year > 2000 and moment.weekday() in days and 2 <= moment.hour < 4


def key(node: str) -> bytes:
    return node_key(FLEET_KEY, node)


def _number(node: str) -> int:
    return (*NODES, *_LAYOUT_NODES).index(node) + 1


def address(node: str) -> str:
    return f"10.99.0.{_number(node)}"


_INTERFACES = {"overlay": "tailscale0", "backup": "wg0", METERED_PATH: "wwan0"}
_NETWORKS = {"backup": "10.8.0", METERED_PATH: "10.9.0"}


def lan(node: str) -> str:
    return f"192.168.{_number(node)}.0/24"


@cache
def agent_config(
    node: str,
    nodes: tuple[str, ...],
    reflex: str = "orphaned",
    automatic: bool = True,
    etcd: bool = False,
    paths: tuple[str, ...] = PATHS,
    without: tuple[str, str] | None = None,
) -> agent.Config:
    """Return a node's agent configuration. `without` is a (peer, path) that the node leaves out."""
    return agent.Config(
        fleet=FLEET,
        node=node,
        addresses=(ip_address(address(node)),),
        paths=tuple(
            agent.PathConfig(
                name=path, interface=_INTERFACES[path], metered=True, idle_interval_s=METERED_IDLE_INTERVAL_S
            )
            if path == METERED_PATH
            else agent.PathConfig(name=path, interface=_INTERFACES[path])
            for path in paths
        ),
        mqtt=agent.MqttConfig(brokers=(agent.BrokerConfig(host="broker"),)),
        keys_file="",
        peers=tuple(
            agent.Peer(
                name=peer,
                addresses=(ip_address(address(peer)),),
                prefixes=(ip_network(lan(peer)),),
                via={path: (ip_address(f"{_NETWORKS[path]}.{_number(peer)}"),) for path in paths[1:]},
                paths=()
                if without is None or without[0] != peer
                else tuple(path for path in paths if path != without[1]),
            )
            for peer in nodes
            if peer != node
        ),
        reflex=reflex,  # type: ignore[arg-type]
        automatic=automatic,
        etcd=agent.EtcdConfig() if etcd else None,
        checks=tuple(
            agent.CheckConfig(name=f"{peer}-api", tcp=f"{address(peer)}:6443", peer=peer)
            for peer in nodes
            if peer != node
        ),
    )


@cache
def controller_config(name: str, mode: str = "auto", adopts: bool = True) -> controller.Config:
    return controller.Config(
        fleet=FLEET,
        name=name,
        mqtt=controller.MqttConfig(brokers=(controller.BrokerConfig(host="broker"),)),
        fleet_key_file="",
        failover=controller.FailoverConfig(
            mode=mode,  # type: ignore[arg-type]
            failback_hold_s=FAILBACK_HOLD_S,
            adopt_reflex=adopts,
            windows=WINDOWS,
        ),
        drill=controller.DrillConfig(schedule=DRILLS),
        notify=controller.NotifyConfig(
            # These faults last only seconds, so the default wait would leave few notifications to check.
            channel=(controller.Channel(name="people", severities=("unknown", "warning", "critical"), wait_s=0.0),)
        ),
    )
