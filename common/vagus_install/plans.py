"""Turns the description of a machine into the users, files and units to install. Does no I/O."""

from __future__ import annotations

import json
import tomllib
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from vagus_install import settings, toml_text
from vagus_install.machine import (
    ACCESS,
    AGENT,
    AGENT_TOML,
    BROKER,
    CONTROLLER,
    CONTROLLER_TOML,
    DISCOVERY_DECLINED,
    ETC,
    ETCD_COPY,
    ETCD_TOML,
    K3S_DATA,
    K3S_DIGEST,
    K3S_DROP_IN,
    K3S_PROBLEM,
    KUBEADM_DROP_IN,
    TUNNEL,
    TUNNEL_KEY,
    UNITS,
    BrokerSpec,
    ControllerSpec,
    HostFacts,
    InstallPlan,
    K3s,
    NodeSpec,
    PlannedFile,
    ShippedFiles,
)

DISCOVER: Final = "vagus-discover"
# Each service address has its own systemd unit, which adds the address to `lo`. This unit groups all of those units.
# Only Ansible installs it.
ADDRESSES: Final = "vagus-addresses"
NETMAP: Final = "vagus-netmap"
FALLBACK: Final = "vagus-fallback"
UPDATES: Final = "vagus-updates"
NAMES: Final = "vagus-names"
NFTABLES: Final = "vagus-nftables"
# The units that only nodes with Tailscale have.
TAILSCALE_UNITS: Final = (f"{FALLBACK}.service", f"{NETMAP}@.service", f"{NETMAP}.socket", f"{ACCESS}.service")

_WIREGUARD_GO_DROP_IN: Final = """\
# The agent keeps the peers of wireguard-go, which listens to root alone.
[Service]
CapabilityBoundingSet=CAP_DAC_OVERRIDE
AmbientCapabilities=CAP_DAC_OVERRIDE
"""
_ADDRESSES_UNIT: Final = """\
[Unit]
Description=vagus: this node's service addresses
Wants={units}
After={units}
PropagatesStopTo={units}

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/true

[Install]
WantedBy=multi-user.target
"""
_ETCD_TEMPLATE: Final = """\
# Found by vagus-discover.timer ({source}). An [etcd] in agent.toml takes precedence.
# Your edits stay. To stop watching etcd, empty this file and restart vagus-agent.
[etcd]
"""
_DECLINED_TEXT: Final = "The inventory sets vagus_discover: false, so an unwatched etcd or k3s is not reported.\n"

_SAVE_UNIT: Final = "vagus-broker-save"
# The controller writes this file after the broker's retained messages have changed; see its mqtt/broker_saves.py.
_SAVE_PATH_UNIT: Final = """\
[Unit]
Description=vagus: watch for changes that the broker must save

[Path]
PathChanged=/var/lib/vagus-controller/broker-changed

[Install]
WantedBy=multi-user.target
"""
_SAVE_SERVICE_UNIT: Final = """\
[Unit]
Description=vagus: make the broker save its retained messages
StartLimitIntervalSec=0

[Service]
Type=oneshot
# A broker that is not running has nothing to save.
ExecStart=-/usr/bin/systemctl kill --kill-who=main --signal=SIGUSR1 vagus-broker.service
LogLevelMax=notice
CapabilityBoundingSet=
NoNewPrivileges=yes
ProtectSystem=strict
ProtectHome=yes
RestrictAddressFamilies=AF_UNIX
"""


def node_plan(node: NodeSpec, shipped: ShippedFiles, facts: HostFacts) -> InstallPlan:
    config, settings_file = (
        tomllib.loads(node.settings),
        _settings_file(AGENT_TOML, node.settings, AGENT, reloads=node.reloads),
    )
    files = [
        *_base_files(AGENT, node.authority),
        _secret_file(AGENT, "keys.toml", node.keys)._replace(restart=AGENT),
        # A new password needs no restart, because the agent reads it on each connection.
        _secret_file(AGENT, "mqtt-password", node.password),
        # Protect the user's edits from later installer runs. The installer overwrites a file that still matches its
        # recorded hash, because it takes that file for unedited. The mode "replace" records no hash, so use it for
        # settings that include the user's edits.
        settings_file._replace(existing="replace") if node.edited else settings_file,
        *_service_files(AGENT, shipped, facts),
    ]
    units = address_units(managed_addresses(node, facts))
    obsolete: list[PlannedFile] = []
    if units:
        files.append(_unit_file("vagus-address@.service", shipped))
    if f"{UPDATES}.socket" in shipped:
        files += [_unit_file(name, shipped) for name in (f"{UPDATES}.socket", f"{UPDATES}@.service")]
        units.append(f"{UPDATES}.socket")
    # On an installed node, the user decides whether it is enabled.
    if facts.has_movable_names:
        files.append(_unit_file(f"{NAMES}.service", shipped)._replace(restart=NAMES))
        units += [] if facts.has_failover else [NAMES]
    if settings.tunnels(config):
        files.append(PlannedFile(TUNNEL_KEY, node.tunnel_key, 0o600, secret=True, restart=AGENT, reload=TUNNEL))
        files.append(_unit_file(f"{TUNNEL}.service", shipped))
        units.append(TUNNEL)
        files.append(_unit_file(f"{NFTABLES}.service", shipped))
    access = access_plan(config, shipped)
    files += access.files
    obsolete += access.obsolete
    units += access.units
    if facts.wireguard_go:
        files.append(_drop_in(AGENT, "wireguard-go.conf", _WIREGUARD_GO_DROP_IN))
    declined = PlannedFile(DISCOVERY_DECLINED, _DECLINED_TEXT)
    if node.discovers:
        cluster = discovery_plan(node.settings, shipped, facts)
        files += [*cluster.files, *_discovery_units(shipped)]
        obsolete += [*cluster.obsolete, declined]
        units.append(f"{DISCOVER}.timer")
    else:
        files.append(declined)
    return InstallPlan(_non_empty(files), [AGENT], [*units, AGENT], obsolete)


def access_plan(config: settings.Table, shipped: ShippedFiles) -> InstallPlan:
    """Return the plan for `TAILSCALE_UNITS`. A node reads the access rules even if it does not enforce them."""
    if "tailscale" not in config:
        return InstallPlan([])
    files = [_unit_file(name, shipped) for name in TAILSCALE_UNITS]
    drop_in = PlannedFile(f"{UNITS}/{NETMAP}@.service.d/socket.conf", "", existing="edits")
    if "socket" not in config["tailscale"]:
        return InstallPlan(files, units=[f"{NETMAP}.socket", ACCESS], obsolete=[drop_in])
    variable = json.dumps(f"SOCKET={config['tailscale']['socket']}", ensure_ascii=False).replace("%", "%%")
    drop_in = drop_in._replace(content=f"# tailscale.socket in agent.toml\n[Service]\nEnvironment={variable}\n")
    return InstallPlan([*files, drop_in], units=[f"{NETMAP}.socket", ACCESS])


def managed_addresses(node: NodeSpec, facts: HostFacts) -> list[str]:
    """Return the service addresses that vagus adds to `lo`. Applications use these addresses on every path."""
    configured = tomllib.loads(node.settings)["addresses"] if node.manages_addresses else ()
    return [address for address in configured if address not in facts.unmanaged]


def address_units(addresses: Iterable[str]) -> list[str]:
    return [f"vagus-address@{address}.service" for address in addresses]


def with_addresses_unit(plan: InstallPlan, addresses: Sequence[str], *, even_if_empty: bool = False) -> InstallPlan:
    """Add vagus-addresses.service to the plan, because users' own systemd units may name it in `After=`."""
    if not (addresses or even_if_empty):
        return plan
    file = PlannedFile(f"{UNITS}/{ADDRESSES}.service", _ADDRESSES_UNIT.format(units=" ".join(address_units(addresses))))
    return plan._replace(files=[*plan.files, file], units=[ADDRESSES, *plan.units])


def discovery_plan(agent_toml: str, shipped: ShippedFiles, facts: HostFacts) -> InstallPlan:
    """Return the plan that lets the agent monitor the etcd and Kubernetes found on its machine.

    The plan copies etcd's certificates, because the agent has no permission to read the originals. When the copies are
    renewed, the agent uses them without a restart.
    """
    etcd = None if "etcd" in tomllib.loads(agent_toml) else facts.etcd
    pems = {"ca": etcd.ca, "cert": etcd.cert, "key": etcd.key} if etcd else dict.fromkeys(("ca", "cert", "key"), "")
    copies = {name: PlannedFile(ETCD_COPY.format(name), pem, 0o640, AGENT, secret=True) for name, pem in pems.items()}
    text = ""
    if etcd is not None:
        values = {"endpoint": etcd.endpoint} | {f"{name}_file": copies[name].path for name in pems if pems[name]}
        text = _ETCD_TEMPLATE.format(source=etcd.source) + toml_text.dumps(values)
    files = [
        *copies.values(),
        PlannedFile(ETCD_TOML, text, existing="edits", restart=AGENT),
        *_k3s_files(facts.k3s, shipped),
    ]
    if facts.kubeadm_drop_in != "keep":
        content = shipped["kubeadm.conf"] if facts.kubeadm_drop_in == "restore" else ""
        files.append(PlannedFile(KUBEADM_DROP_IN, content, restart=AGENT))
    return InstallPlan(_non_empty(files), obsolete=[file for file in files if not file.content])


def discovery_removal(agent_toml: str, shipped: ShippedFiles) -> InstallPlan:
    """Return the plan that removes discovery, and the settings and certificates that it has given the agent."""
    found = discovery_plan(agent_toml, shipped, HostFacts()).obsolete
    return InstallPlan([], obsolete=[*found, *_discovery_units(shipped)])


def _discovery_units(shipped: ShippedFiles) -> list[PlannedFile]:
    return [_unit_file(f"{DISCOVER}.{kind}", shipped) for kind in ("service", "timer")]


def _k3s_files(k3s: K3s | None, shipped: ShippedFiles) -> list[PlannedFile]:
    """Return the planned files that depend on k3s. A planned file with empty content must be deleted."""
    if k3s is not None and k3s.problem is not None:
        # Leave the other k3s-related files unchanged until the k3s data directory is available again.
        return [PlannedFile(K3S_PROBLEM, json.dumps(k3s.problem._asdict()) + "\n")]
    credentials = drop_in = ""
    if k3s is not None and k3s.credentials:
        credentials = k3s.credentials
        drop_in = shipped["k3s.conf"].replace(K3S_DATA, k3s.data_dir.replace("%", "%%"))
    # Restart the agent when any of these files changes, because systemd passes credentials to a service only at
    # startup. Deleting `K3S_PROBLEM` needs a restart too, since the agent may have started while k3s's files were
    # missing.
    return [
        PlannedFile(K3S_DIGEST, credentials, 0o640, AGENT, secret=True, restart=AGENT),
        PlannedFile(K3S_DROP_IN, drop_in, existing="edits", restart=AGENT),
        PlannedFile(K3S_PROBLEM, "", restart=AGENT),
    ]


def controller_plan(controller: ControllerSpec, shipped: ShippedFiles, facts: HostFacts) -> InstallPlan:
    files = [
        *_base_files(CONTROLLER, controller.authority),
        _secret_file(CONTROLLER, "fleet.key", controller.fleet_key)._replace(restart=CONTROLLER),
        _secret_file(CONTROLLER, "issued-keys.json", controller.issued_keys)._replace(restart=CONTROLLER),
        _secret_file(CONTROLLER, "operator-password", controller.operator_password)._replace(restart=CONTROLLER),
        _secret_file(CONTROLLER, "mqtt-password", controller.password),
        _settings_file(CONTROLLER_TOML, controller.settings, CONTROLLER, reloads=controller.reloads),
        *_service_files(CONTROLLER, shipped, facts),
    ]
    units = [CONTROLLER]
    if controller.joins:
        # Never replace the certificate that joining nodes verify. Join commands that were already handed out contain
        # the hash of its public key.
        pinned = _secret_file(CONTROLLER, "", controller.join_certificate)
        files.append(pinned._replace(path=controller.join_certificate_file, existing="keep"))
        files += [_unit_file(f"vagus-provision.{kind}", shipped) for kind in ("service", "path")]
        units.append("vagus-provision.path")
    return InstallPlan(_non_empty(files), [CONTROLLER], units)


def broker_plan(broker: BrokerSpec, folder: str = f"{ETC}/broker") -> InstallPlan:
    readable = PlannedFile("", "", 0o640, BROKER, reload=BROKER)
    # mosquitto requires that it owns its password and ACL files.
    owned = readable._replace(mode=0o400, owner=BROKER)
    files = [
        PlannedFile(folder, None, 0o750, BROKER),
        owned._replace(path=f"{folder}/passwords", content=broker.passwords, secret=True),
        owned._replace(path=f"{folder}/acl", content=broker.acl),
        readable._replace(path=f"{folder}/key.pem", content=broker.key, secret=True),
        readable._replace(path=f"{folder}/certificate.pem", content=broker.certificate),
        PlannedFile(f"{folder}/mosquitto.conf", broker.settings, 0o640, BROKER, existing="edits", restart=BROKER),
        PlannedFile(f"{UNITS}/{BROKER}.service", broker.unit, existing="edits", restart=BROKER),
    ]
    units = [BROKER]
    if broker.unit:
        files.append(PlannedFile(f"{UNITS}/{_SAVE_UNIT}.service", _SAVE_SERVICE_UNIT))
        files.append(PlannedFile(f"{UNITS}/{_SAVE_UNIT}.path", _SAVE_PATH_UNIT))
        units.append(f"{_SAVE_UNIT}.path")
    return InstallPlan(_non_empty(files), [BROKER], units)


def _non_empty(files: Iterable[PlannedFile]) -> list[PlannedFile]:
    return [file for file in files if file.content != ""]


def _folder(user: str) -> str:
    return f"{ETC}/{user.removeprefix('vagus-')}"


def _base_files(user: str, authority: str) -> list[PlannedFile]:
    return [PlannedFile(_folder(user), None, 0o750, user), PlannedFile(f"{ETC}/ca.pem", authority)]


def _secret_file(user: str, name: str, content: str) -> PlannedFile:
    return PlannedFile(f"{_folder(user)}/{name}", content, 0o640, user, secret=True)


def _settings_file(path: str, content: str, user: str, *, reloads: bool) -> PlannedFile:
    file = PlannedFile(path, content, 0o640, user, existing="edits")
    return file._replace(reload=user) if reloads else file._replace(restart=user)


def _unit_file(name: str, shipped: ShippedFiles) -> PlannedFile:
    return PlannedFile(f"{UNITS}/{name}", shipped[name], existing="edits")


def _drop_in(service: str, name: str, content: str) -> PlannedFile:
    return PlannedFile(f"{UNITS}/{service}.service.d/{name}", content, existing="edits", restart=service)


def _service_files(service: str, shipped: ShippedFiles, facts: HostFacts) -> Iterator[PlannedFile]:
    yield _unit_file(f"{service}.service", shipped)._replace(restart=service)
    if facts.supports_backoff:
        yield _drop_in(service, "backoff.conf", shipped["backoff.conf"])._replace(restart="")
