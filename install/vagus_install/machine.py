"""What a machine shall be, what was found on it, and the files that follow."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Literal, NamedTuple

ETC: Final = "/etc/vagus"
UNITS: Final = "/etc/systemd/system"
CURRENT: Final = "/opt/vagus/current"
AGENT_TOML: Final = f"{ETC}/agent.toml"
CONTROLLER_TOML: Final = f"{ETC}/controller.toml"
# Read by an agent whose own settings have no [etcd].
ETCD_TOML: Final = f"{ETC}/etcd.toml"
MAINTENANCE_LOCK: Final = "/run/vagus-maintenance.lock"
TUNNEL_KEY: Final = f"{ETC}/agent/wireguard.key"
# The agent's copy of etcd's "ca", "cert" or "key".
ETCD_COPY: Final = f"{ETC}/agent/found-etcd-{{}}.pem"
K3S_DATA: Final = "/var/lib/rancher/k3s"
K3S_DIGEST: Final = f"{ETC}/agent/found-k3s.sha256"
K3S_DROP_IN: Final = f"{UNITS}/vagus-agent.service.d/k3s.conf"
# Read by the doctor.
K3S_PROBLEM: Final = f"{ETC}/k3s-problem.json"
KUBEADM_DROP_IN: Final = f"{UNITS}/vagus-agent.service.d/kubeadm.conf"

# Each is a user, a group and a service.
AGENT: Final = "vagus-agent"
BROKER: Final = "vagus-broker"
CONTROLLER: Final = "vagus-controller"
TUNNEL: Final = "vagus-tunnel"

# Example files of a release, by name.
Shipped = Mapping[str, str]


class Failed(Exception):
    """What stopped the work, and what to do about it."""


# --- descriptions: an empty text leaves that file as it is -----------------------------------------------------------


class Node(NamedTuple):
    """`reloads`: a reload is enough for the new settings. `discovers`: watch etcd and Kubernetes where they are
    found. `edited`: the settings include a user's edits. `advertised`: the routes that Ansible may advertise in
    Tailscale."""

    settings: str
    authority: str = ""
    keys: str = ""
    password: str = ""
    tunnel_key: str = ""
    manages_addresses: bool = True
    discovers: bool = True
    edited: bool = False
    reloads: bool = False
    advertised: Sequence[str] = ()


class Controller(NamedTuple):
    """`joins`: nodes can be added by a line."""

    settings: str
    authority: str = ""
    fleet_key: str = ""
    password: str = ""
    operator_password: str = ""
    joins: bool = False
    join_certificate_file: str = ""
    join_certificate: str = ""
    reloads: bool = False


class Broker(NamedTuple):
    settings: str = ""
    unit: str = ""
    acl: str = ""
    passwords: str = ""
    certificate: str = ""
    key: str = ""


# --- findings --------------------------------------------------------------------------------------------------------


class Etcd(NamedTuple):
    """A member on this machine. The last three are PEM, or empty without TLS."""

    source: Literal["k3s", "kubeadm", "debian", "port"]
    endpoint: str = "127.0.0.1:2379"
    ca: str = ""
    cert: str = ""
    key: str = ""


class Problem(NamedTuple):
    code: str
    text: str
    remedy: str


class K3s(NamedTuple):
    """`credentials` is a digest that changes when k3s renews the files that k3s.conf passes to the agent. It is empty
    if the agent gets none. `problem` is set while k3s is installed but its files are missing."""

    data_dir: str
    server: bool
    credentials: str = ""
    problem: Problem | None = None


class Found(NamedTuple):
    """`backs_off`: systemd can lengthen the wait between restarts. `unmanaged`: service addresses that do not belong on
    lo. `kubeadm_drop_in`: what to do with the kubeadm.conf that a user installed."""

    backs_off: bool = False
    wireguard_go: bool = False
    etcd: Etcd | None = None
    k3s: K3s | None = None
    unmanaged: Sequence[str] = ()
    kubeadm_drop_in: Literal["keep", "remove", "restore"] = "keep"


# --- plans -----------------------------------------------------------------------------------------------------------


class File(NamedTuple):
    """`content`: None for a folder. `existing`: what happens to another content; "edits" keeps it if a user wrote it.
    `restart`, `reload`: the unit that must take up a change."""

    path: str
    content: str | None
    mode: int = 0o644
    group: str = "root"
    owner: str = "root"
    secret: bool = False
    existing: Literal["replace", "edits", "keep"] = "replace"
    restart: str = ""
    reload: str = ""


class Plan(NamedTuple):
    """`units`: enabled and started, in this order. `obsolete`: deleted, unless a user edited them."""

    files: Sequence[File]
    users: Sequence[str] = ()
    units: Sequence[str] = ()
    obsolete: Sequence[File] = ()
