"""Data types for the installer: a machine's desired state, what was found on it, and the resulting files."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Literal, NamedTuple

ETC: Final = "/etc/vagus"
UNITS: Final = "/etc/systemd/system"
CURRENT: Final = "/opt/vagus/current"
AGENT_TOML: Final = f"{ETC}/agent.toml"
CONTROLLER_TOML: Final = f"{ETC}/controller.toml"
# The agent reads this file if its own settings have no [etcd] table.
ETCD_TOML: Final = f"{ETC}/etcd.toml"
MAINTENANCE_LOCK: Final = "/run/vagus-maintenance.lock"
TUNNEL_KEY: Final = f"{ETC}/agent/wireguard.key"
# Path template for the agent's copy of etcd's "ca", "cert" or "key" file.
ETCD_COPY: Final = f"{ETC}/agent/found-etcd-{{}}.pem"
K3S_DATA: Final = "/var/lib/rancher/k3s"
K3S_DIGEST: Final = f"{ETC}/agent/found-k3s.sha256"
K3S_DROP_IN: Final = f"{UNITS}/vagus-agent.service.d/k3s.conf"
# Describes a problem with the k3s installation, for `vagus-agent doctor` to show.
K3S_PROBLEM: Final = f"{ETC}/k3s-problem.json"
# While this file exists, the agent does not report an etcd or k3s that runs unwatched.
DISCOVERY_DECLINED: Final = f"{ETC}/discovery-declined"
KUBEADM_DROP_IN: Final = f"{UNITS}/vagus-agent.service.d/kubeadm.conf"

# Each name is used for a system user, a group and a systemd service.
AGENT: Final = "vagus-agent"
BROKER: Final = "vagus-broker"
CONTROLLER: Final = "vagus-controller"
TUNNEL: Final = "vagus-tunnel"

# This systemd service is active only while nftables.service is.
ACCESS: Final = "vagus-access"

# The contents of a release's example files, by file name.
ShippedFiles = Mapping[str, str]


class InstallError(Exception):
    """The installer cannot continue. The message gives the cause and the fix."""


# --- desired state (a file whose content is given as "" is left unchanged) -------------------------------------------


class NodeSpec(NamedTuple):
    """The desired state of a node. Setup, the join line and Ansible all take their defaults from here.

    `reloads` is true if the agent can apply the new settings with a reload instead of a restart. `discovers` enables
    automatic monitoring of etcd and Kubernetes. `edited` is true if `settings` includes the user's edits. `advertised`
    lists the routes that Ansible may advertise in Tailscale. `failover_settings` is the agent.toml that a node which
    only monitors would have with failover. `repairs_tailscale` is whether vagus may restart a stuck tailscaled, or None
    to keep the node's current choice. `watches_containers` is the same for the helper that lists containers,
    `watches_disks` for smartctl, `reads_private_pages` for checks of a text, and `is_frugal` for saving data.
    """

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
    failover_settings: str = ""
    repairs_tailscale: bool | None = None
    watches_containers: bool | None = None
    is_frugal: bool | None = None
    reads_private_pages: bool | None = None
    watches_disks: bool | None = None


class ControllerSpec(NamedTuple):
    """The desired state of a controller. `joins` means that nodes can be added with a one-line join command."""

    settings: str
    authority: str = ""
    fleet_key: str = ""
    password: str = ""
    operator_password: str = ""
    joins: bool = False
    join_certificate_file: str = ""
    join_certificate: str = ""
    issued_keys: str = ""
    reloads: bool = False


class BrokerSpec(NamedTuple):
    settings: str = ""
    unit: str = ""
    acl: str = ""
    passwords: str = ""
    certificate: str = ""
    key: str = ""


# --- what was found on the machine -----------------------------------------------------------------------------------


class LocalEtcd(NamedTuple):
    """An etcd member on this machine. `ca`, `cert` and `key` are PEM text, or empty if it does not use TLS."""

    source: Literal["k3s", "kubeadm", "debian", "port"]
    endpoint: str = "127.0.0.1:2379"
    ca: str = ""
    cert: str = ""
    key: str = ""


class K3sProblem(NamedTuple):
    code: str
    text: str
    remedy: str


class K3s(NamedTuple):
    """A k3s installation on this machine.

    `credentials` is a hash of a k3s client certificate. The hash changes when k3s renews the certificates that the
    agent uses. It is empty if the agent uses no k3s certificates. `problem` is set while k3s is installed but its files
    are missing.
    """

    data_dir: str
    server: bool
    credentials: str = ""
    problem: K3sProblem | None = None


class HostFacts(NamedTuple):
    """Facts about the machine that affect the installation plan.

    `supports_backoff` is true if systemd can wait longer before each restart of a failing service. `unmanaged` lists
    the service addresses that must not be added to `lo`. `kubeadm_drop_in` is the action to take on kubeadm.conf, a
    systemd drop-in that the user installed. `has_failover` is true if an earlier run has finished setting up failover.
    """

    supports_backoff: bool = False
    wireguard_go: bool = False
    etcd: LocalEtcd | None = None
    k3s: K3s | None = None
    unmanaged: Sequence[str] = ()
    kubeadm_drop_in: Literal["keep", "remove", "restore"] = "keep"
    # Whether the node fails over with its Tailscale addresses, to which MagicDNS names lead.
    has_movable_names: bool = False
    has_failover: bool = False


# --- plans -----------------------------------------------------------------------------------------------------------


class PlannedFile(NamedTuple):
    """A file to install, or a directory if `content` is None.

    `existing` selects what happens if the file already exists with other content:

    - "replace": Overwrite the file.
    - "keep": Leave the file alone.
    - "edits": Overwrite the file unless the user has edited it.

    `restart` and `reload` name the systemd unit to restart or reload when the file changes.
    """

    path: str
    content: str | None
    mode: int = 0o644
    group: str = "root"
    owner: str = "root"
    secret: bool = False
    existing: Literal["replace", "edits", "keep"] = "replace"
    restart: str = ""
    reload: str = ""


class InstallPlan(NamedTuple):
    """The files, users and systemd units to install.

    `units` are enabled and started in order. `obsolete` files are deleted, unless the user has edited them.
    """

    files: Sequence[PlannedFile]
    users: Sequence[str] = ()
    units: Sequence[str] = ()
    obsolete: Sequence[PlannedFile] = ()
