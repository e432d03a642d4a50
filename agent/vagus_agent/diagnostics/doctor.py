"""`vagus-agent doctor` checks whether this node can fail over, and is healthy. It prints each finding and remedy."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from ipaddress import ip_network
from pathlib import Path
from typing import Final

import msgspec

from vagus_agent.base.kernel import host
from vagus_agent.base.kernel.routes import Kernel, Netlink, SteeringError
from vagus_agent.base.settings import loader
from vagus_agent.collectors.etcd import EtcdProbe
from vagus_agent.config import Config, EtcdConfig, Peer
from vagus_agent.diagnostics import (
    access_checks,
    broker_check,
    copy_checks,
    discovery_problem,
    doctor_text,
    outages,
    probe_rules,
    repair_checks,
    saved_firewall,
    status,
    volume,
)
from vagus_agent.diagnostics import facts as read_facts
from vagus_agent.diagnostics.checks.host import check_address_placement, conntrack_obstacle
from vagus_agent.diagnostics.checks.remedies import RESTART_AGENT, RESTART_TAILSCALED
from vagus_agent.diagnostics.checks.table import check_link, check_path, check_peer
from vagus_agent.diagnostics.checks.tailscale import any_in_cgnat, key_expiry_note
from vagus_agent.diagnostics.finding import STOPS_PROGRAMS, Finding
from vagus_agent.diagnostics.machine import causes, faults, reading
from vagus_agent.diagnostics.model import ANSWERING_STATES, AgentStatus, HostFacts
from vagus_agent.diagnostics.routes_command import current_wanted_routes
from vagus_agent.failover.cluster import findings as pod_findings
from vagus_agent.failover.routing import layout
from vagus_agent.failover.routing.new_address import rules_for_new_address
from vagus_agent.failover.unprotected import findings as unprotected_findings
from vagus_agent.links import pace
from vagus_agent.links.obstacle import Obstacle
from vagus_agent.links.routes.rules import rules_ahead, wanted_rules
from vagus_agent.overlay import localapi
from vagus_agent.overlay.checks import TailscaleSelf
from vagus_agent.overlay.gaps import read_gaps
from vagus_agent.overlay.ranges import CGNAT, in_tailscale_range
from vagus_agent.repair.request import RepairRequest, ask
from vagus_agent.uplink.claim_guard import saved_refusals
from vagus_protocol import claims_text
from vagus_protocol.messages import CopyState, CopySupport, EtcdMember, Link, LinkState, Transport
from vagus_protocol.path_names import path_label, path_name
from vagus_protocol.phrases import count, join_names
from vagus_runtime import threads
from vagus_runtime.wrapping import terminal_width

_CAP_NET_ADMIN: Final = 12
# Right after the agent starts, it does not know yet whether its links are up or down. The doctor asks the agent once
# per second, for at most this number of seconds, until all link states are known.
_SETTLE_S: Final = 10


def run(config: Config, *, json: bool = False, verbose: bool = False) -> int:
    """Print the findings. Return 1 if any of them is a problem, otherwise 0."""
    findings = asyncio.run(_diagnose(config))
    fit = not any(finding.state == "problem" for finding in findings)
    if json:
        result = {"node": config.node, "fit": fit, "findings": [finding.to_json() for finding in findings]}
        sys.stdout.write(msgspec.json.encode(result).decode() + "\n")
    else:
        sys.stdout.write(doctor_text.render(config, findings, terminal_width(), verbose=verbose))
    return 0 if fit else 1


async def _diagnose(config: Config) -> list[Finding]:
    if unprivileged := list(_check_privilege()):
        # The other checks would blame the node for everything that this user may not read.
        return unprivileged
    failover, machine = await asyncio.gather(run_checks(config), reading.read(config))
    return causes.combine(failover, list(faults.find(config, machine)))


async def run_checks(config: Config) -> list[Finding]:
    """Check whether the node can fail over, and return the findings without printing them."""
    if not config.steering.enabled:
        # A node that only monitors has no routes over its other paths, so they cannot work.
        config = msgspec.structs.replace(config, paths=config.paths[:1])
    agent = await _query_agent(config)
    address_devices = await threads.run("facts", partial(host.address_devices, config))
    findings = [
        *_check_keys(config),
        *_check_addresses(config, address_devices),
        *check_claims(config),
        *_check_pressure(),
        *(_check_networkd() if config.steering.enabled else ()),
        *saved_firewall.check(),
        *(() if agent is not None and agent.is_frugal else (_estimate_volume(config),)),
    ]
    findings += await check_brokers(config)
    if config.etcd is not None:
        findings += await threads.run("etcd", partial(check_etcd, config, config.etcd))
    if config.tailscale is not None:
        findings.append(
            repair_checks.check_repair(await ask(RepairRequest.STATUS) if config.tailscale.repair else None)
        )
        if gaps := await read_gaps(config):
            findings.append(repair_checks.describe_gaps(gaps))
    if problem := discovery_problem.read():
        findings.append(Finding("note", "k3s", problem.text, problem.remedy, problem.code))
    if config.steering.flush_conntrack:
        findings.append(await threads.run("conntrack", _check_conntrack))
    kernel = Netlink(config.steering)
    try:
        await kernel.open()
        facts = await read_facts.read(
            config, kernel, [(peer, path) for peer in config.peers for path in config.paths_to(peer)]
        )
        if agent is not None:
            facts = replace(facts, agent=agent, answering=agent.answering)
        findings += _check_interfaces(config, facts)
        if config.steering.enabled:
            findings += [finding async for finding in _check_routes(config, kernel, facts)]
            findings += _check_reverse_paths(config, facts)
        else:
            findings.append(Finding("note", "steering", "steering.enabled is false, so traffic never moves"))
    except SteeringError as error:
        remedy = "use a kernel with policy routing (CONFIG_IP_MULTIPLE_TABLES). After a kernel upgrade, reboot"
        findings.append(Finding("problem", "kernel", str(error), remedy))
        return findings
    finally:
        await kernel.close()
    findings += _check_traffic(config, facts)
    findings += [
        *_check_tunnels(config, facts),
        *_check_tailscale(config, facts),
        *_check_path_separation(config, facts),
    ]
    findings += [
        *_check_cgnat(config, facts),
        *_check_managed_peers(config, facts),
        *check_pods(config, agent),
        *check_unprotected(config, agent),
        *check_copies(config, agent),
        *access_checks.check_access(config, agent.access if agent is not None else None),
    ]
    return await _with_outages(config, facts, [*check_standbys(config, agent), *findings])


async def _with_outages(config: Config, facts: HostFacts, findings: list[Finding]) -> list[Finding]:
    """Put the links that are down first, and mark the findings that they already name as their cause."""
    tailscale = None
    if config.tailscale is not None and any(link.state not in ANSWERING_STATES for link in facts.agent.links):
        tailscale = await localapi.read_view(config.tailscale, {peer.name: peer.addresses for peer in config.peers})
    found = [*outages.find(config, facts, tailscale), *probe_rules.find(config, facts.agent)]
    remedies = {outage.remedy for outage in found}
    return [*found, *(replace(each, implied=True) if each.remedy in remedies else each for each in findings)]


async def _query_agent(config: Config) -> AgentStatus | None:
    for _ in range(_SETTLE_S):
        agent = await threads.run("status", partial(status.query, config))
        if agent is None or not any(link.state in (LinkState.UNKNOWN, LinkState.SUSPECT) for link in agent.links):
            break
        await asyncio.sleep(1)
    return agent


async def check_brokers(config: Config) -> list[Finding]:
    """Test the login to each broker.

    An unreachable broker is normally a problem. It is only a note if another broker works and does not depend on the
    primary path.
    """
    mqtt = config.mqtt
    files = (mqtt.password_file, mqtt.ca_file, mqtt.cert_file, mqtt.key_file)
    if any(file.startswith("/run/credentials/") and not os.access(file, os.R_OK) for file in files):
        text = "the login to the broker was not tested, because only the service can read its systemd credentials"
        return [
            Finding("note", "broker", text, "run `systemctl status vagus-agent` to see whether the agent is connected")
        ]
    results = await broker_check.check(config)
    has_spare = any(failure is None and broker.path != config.paths[0].name for broker, failure in results.items())
    return [
        Finding(
            "ok", "broker", f"broker {broker.host}:{broker.port} accepts this node{' over TLS' if broker.tls else ''}"
        )
        if login_failure is None
        else Finding(
            "note" if has_spare and not login_failure.permanent else "problem",
            "broker",
            login_failure.cause,
            login_failure.remedy,
            login_failure.code,
            explained_by=login_failure.explained_by,
        )
        for broker, login_failure in results.items()
    ]


def check_claims(config: Config) -> Iterator[Finding]:
    for claim in saved_refusals(config):
        yield Finding("problem", claim.peer, claims_text.describe(claim), claims_text.remedy(claim), "claim-refused")


def check_pods(config: Config, agent: AgentStatus | None) -> Iterator[Finding]:
    for network in agent.pods if agent is not None and config.steering.enabled else ():
        yield from _as_problems(pod_findings.find_problems(config, network))
        for obstacle in pod_findings.find_notes(network):
            yield Finding.of("note", obstacle)
        if proven := [link.peer for link in network.links if link.state == "up"]:
            text = f"the pod network ({network.backend}) is proven to {', '.join(proven)}"
            yield Finding("ok", f"pods {network.network}", text)


def check_unprotected(config: Config, agent: AgentStatus | None) -> Iterator[Finding]:
    """Yield a finding for each kind of traffic that would not survive a move."""
    for traffic in agent.unprotected if agent is not None and config.steering.enabled else ():
        obstacle = unprotected_findings.describe(config, traffic)
        is_problem = traffic.code in unprotected_findings.PROBLEMS
        yield Finding.of("problem" if is_problem else "note", obstacle)


def check_copies(config: Config, agent: AgentStatus | None) -> Iterator[Finding]:
    """Report which peers get packet copies, and why the others get none.

    A node fails over without copies too, so most findings are notes. It is a problem only if the settings ask to always
    copy some traffic, and the kernel cannot do that.
    """
    if agent is None or (copies := agent.copies) is None or not config.steering.enabled:
        return
    if copies.support == CopySupport.UNAVAILABLE:
        obstacle = copy_checks.unavailable(copies.error, host.missing_modules(copy_checks.MODULES))
        yield Finding.of("problem" if copy_checks.asks_for_always(config) else "note", obstacle)
        return
    if ready := [peer.peer for peer in copies.peers if peer.state == CopyState.READY]:
        text = f"packets to {', '.join(ready)} are copied to another path while the current path does not answer"
        if copies.always_ports:
            text += f"; ports that are always copied: {', '.join(map(str, copies.always_ports))}"
        yield Finding("ok", "copies", text)
    for obstacle in copy_checks.find_notes(config, agent, copies):
        yield replace(Finding.of("note", obstacle), implied=obstacle.code == f"copies-{CopyState.NO_STANDBY}")


def check_standbys(config: Config, agent: AgentStatus | None) -> Iterator[Finding]:
    """Check that each peer answers probes over at least two paths: the one in use, and one to fail over to."""
    if agent is None:
        text = "the agent is not responding, so the backup is not proven"
        yield Finding("problem", "agent", text, RESTART_AGENT, "agent-silent", explained_by=STOPS_PROGRAMS)
        return
    peers = {peer.name: peer for peer in config.peers}
    for name in sorted({link.peer for link in agent.links} - peers.keys()):
        text = f"the running agent knows {name}, but this node's files do not"
        remedy = (
            f"run `sudo systemctl reload vagus-agent`. If that does not help, check that {config.state_dir} is "
            "writable and has free space"
        )
        yield Finding("problem", f"peer {name}", text, remedy, explained_by=("full-disk", "read-only-disk"))
    if agent.is_frugal:
        yield Finding("ok", "frugal", "this node is frugal, so it talks only to the controller")
    elif not peers:
        remedy = "add a node on the controller's web page, or with `sudo vagusctl nodes add NAME` there"
        yield Finding("note", "standby", "this node has no peers yet", remedy)
    yield from _as_problems(obstacle for _, _, obstacle in agent.blocked)
    yield from (Finding.of("note", obstacle) for obstacle in agent.port_notes)
    if not config.steering.enabled:
        return
    hidden = {link.peer for link in agent.links if link.hidden}
    yield from (_check_standby(config, peer, agent) for peer in peers.values() if peer.name not in hidden)


def _check_standby(config: Config, peer: Peer, agent: AgentStatus) -> Finding:
    links = [agent.link(peer, path) for path in config.paths_to(peer)]
    answering = [link for link in links if link.state in ANSWERING_STATES]
    blocked = {path for name, path, _ in agent.blocked if name == peer.name}
    summary = "; ".join(_format_link(link, link.path in blocked) for link in links)
    if sum(link.large_lost_s is None and link.path not in blocked for link in answering) > 1:
        return Finding("ok", f"peer {peer.name}", f"{peer.name} has a proven second path: {summary}")
    problem = partial(Finding, "problem", f"peer {peer.name}", code="standby-unproven")
    if any(link not in agent.links for link in links):
        return problem(
            f"the agent runs with older settings, and does not probe every path to {peer.name}", RESTART_AGENT
        )
    if config.roster is not None and len(links) < 2 <= len(config.paths):
        # The owner has chosen to only monitor the peer. The controller reports a node that was left out of the backup.
        return Finding("note", f"peer {peer.name}", f"{peer.name} is only monitored")
    if len(links) < 2:
        return problem(f"there is only one path to {peer.name}", "add a second network to [[paths]] on both nodes")
    text = f"{peer.name} has no proven second path: {summary}"
    if lossy := [path_name(link.path) for link in answering if link.large_lost_s is not None]:
        remedy = (
            "check that the internet connections of both nodes carry packets of 1360 bytes. Without Tailscale, lower "
            "the MTU of that path's interface on both nodes; for vagus's own tunnel, set mtu in [paths.tunnel]"
        )
        return problem(f"large packets to {peer.name} are lost on {join_names(lossy)}", remedy)
    # An outage or a blocked port has a finding of its own.
    return problem(text, "open the blocked ports" if blocked else "restore the paths that are down", implied=True)


def _format_link(link: Link, blocked: bool) -> str:
    if link.state not in ANSWERING_STATES:
        return f"{path_label(link.path)} {'never answered' if link.proven_s is None else link.state}"
    transport = "LAN" if link.transport == Transport.LAN else link.transport
    details = [
        f"{transport} by {link.relayed_by}" if link.relayed_by else transport,
        "" if link.large_lost_s is None else "loses large packets",
        "TCP ports blocked" if blocked else "",
        f"reply {link.proven_s or 0:.0f} s ago",
    ]
    return f"{path_label(link.path)} {link.state} ({', '.join(filter(None, details))})"


def _check_managed_peers(config: Config, facts: HostFacts) -> Iterator[Finding]:
    """Check the WireGuard peers that the agent configures itself.

    An obstacle is normally reported as a problem. It is only a note if no peer is affected, or if the affected peer may
    simply be switched off.
    """
    all_running = replace(facts, answering=frozenset(peer.name for peer in config.peers))
    for path in config.paths:
        certain: list[Obstacle] = []
        possible = check_path("managed peers", config, path, facts)
        for peer in config.peers:
            certain += check_link("managed peers", config, peer, path, facts)
            possible += check_link("managed peers", config, peer, path, all_running)
        for obstacle in dict.fromkeys(possible):
            yield Finding.of("problem" if obstacle in certain else "note", obstacle)


def _as_problems(found: Iterable[Obstacle]) -> list[Finding]:
    """Return one finding with the severity "problem" for each distinct obstacle."""
    return [Finding.of("problem", obstacle) for obstacle in dict.fromkeys(found)]


def _check_keys(config: Config) -> Iterator[Finding]:
    try:
        loader.load_keys(config)
    except loader.ConfigError as error:
        yield Finding("problem", "keys", str(error))
    else:
        yield Finding("ok", "keys", f"{config.keys_file} has both keys, and safe permissions")


def _check_addresses(config: Config, address_devices: Mapping[str, frozenset[str]]) -> Iterator[Finding]:
    units = host.address_units(config)
    for address in config.addresses:
        obstacle = check_address_placement(address, address_devices[str(address)], units.get(str(address), ""))
        if obstacle is None:
            yield Finding("ok", "service address", f"the service address {address} is on lo")
        elif config.steering.enabled or obstacle.code != "address-misplaced":
            yield from _as_problems([obstacle])


def _check_privilege() -> Iterator[Finding]:
    status = Path("/proc/self/status").read_text()
    effective = next(int(line.split()[1], 16) for line in status.splitlines() if line.startswith("CapEff:"))
    if not effective >> _CAP_NET_ADMIN & 1:
        text = "nothing was checked, because the doctor needs root (CAP_NET_ADMIN)"
        yield Finding("problem", "privilege", text, "run it again with sudo")


def _check_pressure() -> Iterator[Finding]:
    try:
        Path("/proc/pressure/cpu").read_text()
    except OSError:
        yield Finding(
            "note",
            "pressure",
            "the kernel does not report pressure (PSI), so load spikes come with less detail about their cause",
            "if you want that detail, add psi=1 to the kernel command line and reboot. On a Raspberry Pi, that line is "
            "in /boot/firmware/cmdline.txt",
        )
    else:
        yield Finding("ok", "pressure", "the kernel reports pressure (PSI)")


def _estimate_volume(config: Config) -> Finding:
    quiet_mb = volume.reports_mb(config) + sum(volume.probes_mb(config, peer, watched=False) for peer in config.peers)
    watched_mb = max((volume.probes_mb(config, peer, watched=True) for peer in config.peers), default=0.0)
    text = f"with these settings, vagus should send and receive about {quiet_mb:.0f} MB a day"
    if watched_mb:
        text += f", and {watched_mb:.0f} MB more for each peer with traffic"
    failover_peers = [peer for peer in config.peers if pace.can_fail_over(config, peer)]
    if len(failover_peers) > pace.MAX_WATCHED:
        busy_mb = max(volume.probes_mb(config, peer, watched=False, busy=True) for peer in config.peers)
        text += f" ({busy_mb:.0f} MB after the first {pace.MAX_WATCHED})"
    if failover_peers and config.copies.enabled:
        protected_mb = max(volume.probes_mb(config, peer, watched=True, protected=True) for peer in config.peers)
        text += f", or as little as {protected_mb:.0f} MB if packet copies protect the peer"
    return Finding("ok", "volume", text)


def _check_conntrack() -> Finding:
    """Check that the agent can delete NAT entries, as `flush_conntrack` requires. This call blocks."""
    if error := read_facts.conntrack_error():
        return Finding.of("problem", conntrack_obstacle(error))
    return Finding("ok", "conntrack", "NAT entries can be flushed after a move")


def check_etcd(config: Config, settings: EtcdConfig) -> list[Finding]:
    """Check the node's etcd member. This call blocks.

    A member that does not answer is only a note, because failover does not depend on etcd.
    """
    observation = EtcdProbe(settings, only_path=partial(read_facts.only_path, config)).probe_once()
    if not observation.answering:
        text = f"this node's etcd member cannot be monitored, and is reported as unknown: {observation.reason}"
        remedy = f"check that etcd listens at {settings.endpoint}, and that [etcd] in agent.toml is correct"
        return [Finding("note", "etcd", text, remedy, explained_by=STOPS_PROGRAMS)]
    if observation.reason or observation.read_error:
        text = f"this node's etcd member answers, but {observation.reason or f'reads fail: {observation.read_error}'}"
        return [Finding("note", "etcd", text, explained_by=STOPS_PROGRAMS)]
    own_member = next(
        (member for member in observation.members if member.id == observation.member_id), EtcdMember(id="", name="")
    )
    if config.steering.enabled and own_member.path and len(observation.members) > 1:
        address = own_member.peer_urls[0]
        text = f"etcd's peer address {address} is on {path_name(own_member.path)} only, and cannot fail over"
        return [
            Finding(
                "problem",
                "etcd",
                text,
                "use that address as the service address, or rejoin the member with the current service address",
            )
        ]
    return [Finding("ok", "etcd", f"the etcd member at {settings.endpoint} answers and serves reads")]


def _check_networkd() -> Iterator[Finding]:
    if not Path("/run/systemd/netif/state").exists():
        return
    folders = [Path(root, "systemd") for root in ("/usr/lib", "/run", "/etc")]
    files = [file for folder in folders for file in (folder / "networkd.conf", *folder.glob("networkd.conf.d/*.conf"))]
    text = "".join(file.read_text(errors="replace") + "\n" for file in files if file.is_file())
    settings = {line.replace(" ", "").lower() for line in text.splitlines()}
    needed = ("ManageForeignRoutes=no", "ManageForeignRoutingPolicyRules=no")
    if missing := [setting for setting in needed if setting.lower() not in settings]:
        yield Finding(
            "note",
            "systemd-networkd",
            "systemd-networkd may delete vagus's rules and routes when it reloads",
            f"put {' and '.join(missing)} under [Network] in /etc/systemd/networkd.conf.d/vagus.conf, and run "
            "`sudo systemctl restart systemd-networkd`",
        )


def _check_interfaces(config: Config, facts: HostFacts) -> Iterator[Finding]:
    for path in config.paths:
        found = check_path("interface", config, path, facts)
        yield from _as_problems(found)
        if not found:
            yield Finding("ok", f"path {path.name}", f"interface {path.interface} is up")


async def _check_routes(config: Config, kernel: Kernel, facts: HostFacts) -> AsyncIterator[Finding]:
    rules = await kernel.rules()
    table = await kernel.routes()
    wanted = await current_wanted_routes(config, kernel)
    for rule in sorted(wanted_rules(config, kernel.families), key=str):
        if rule in rules:
            yield Finding("ok", "rule", f"a rule is in place: {rule}")
        else:
            yield Finding("problem", "rule", f"a rule is missing: {rule}", RESTART_AGENT)
    ahead = await rules_ahead(kernel, config, rules)
    for rule in sorted(ahead & rules, key=str):
        yield Finding("ok", "rule", f"a rule is in place before those of a full-tunnel VPN: {rule}")
    clear_remedy = (
        "run `sudo systemctl restart vagus-agent`, or `sudo vagus-agent routes clear` if no agent should run here"
    )
    expected = ahead | wanted_rules(config, kernel.families) | await rules_for_new_address(kernel, config)
    for rule in sorted(rules - expected, key=str):
        if rule.protocol == config.steering.protocol:
            yield Finding("problem", "rule", f"a rule is left over: {rule}", clear_remedy)
    for stray in sorted(await kernel.strays(), key=str):
        yield Finding("problem", "ladder", f"a route is left over: {stray}", clear_remedy)
    add, remove = layout.diff(wanted.routes, table.own)
    for route in add:
        yield Finding("problem", "ladder", f"a route is missing: {route}", RESTART_AGENT)
    for route in remove:
        yield Finding("problem", "ladder", f"a route is unexpected: {route}", RESTART_AGENT)
    wanted_keys = {route.key for route in wanted.routes}
    for route in sorted(table.foreign, key=str):
        if route.key in wanted_keys:
            text = f"another protocol's route conflicts with ours: {route}"
            yield Finding("problem", "ladder", text, "remove it, or choose another steering.table")
    if not (add or remove):
        yield Finding(
            "ok", "ladder", f"table {config.steering.table} has the expected {count(len(wanted.routes), 'route')}"
        )
    if add or any(rule not in rules for rule in wanted_rules(config, kernel.families)):
        return  # further findings would only be consequences of the missing routes or rules
    for conditional in (rule for rules in facts.shadowing.values() for rule in rules if rule.selector or rule.mask):
        text = f"traffic bypasses vagus if it matches this earlier rule: {conditional} ({conditional.owner})"
        remedy = "if traffic between your nodes matches, set steering.priority below that rule and restart vagus-agent"
        yield Finding("note", "rule", text, remedy)
    for peer in config.peers:
        found = check_peer("routing", config, peer, facts)
        misrouted = any(obstacle.code == "misrouted" for obstacle in found)
        for finding in _as_problems(found):
            yield finding
        for address in peer.addresses:
            lookup = facts.lookups.get(str(address))
            if lookup is None or lookup.table not in (0, config.steering.table):
                continue
            if lookup.table and lookup.path:
                yield Finding(
                    "ok", f"peer {peer.name}", f"the route to {peer.name} ({address}) uses {path_name(lookup.path)}"
                )
            elif not misrouted:
                text = f"the route to {peer.name} ({address}) uses none of vagus's paths"
                text += f": {lookup.error}" if lookup.error else ""
                yield Finding("problem", f"peer {peer.name}", text, RESTART_AGENT)


def _check_traffic(config: Config, facts: HostFacts) -> list[Finding]:
    found: list[Obstacle] = []
    for peer in config.peers:
        found += check_peer("traffic", config, peer, facts)
        for path in config.paths_to(peer):
            found += check_link("traffic", config, peer, path, facts)
    return _as_problems(found)


def _check_reverse_paths(config: Config, facts: HostFacts) -> Iterator[Finding]:
    dropped: dict[str, Obstacle] = {}
    for peer in config.peers:
        for path in config.paths_to(peer):
            for obstacle in check_link("reverse path", config, peer, path, facts):
                dropped.setdefault(path.interface, obstacle)
    yield from _as_problems(dropped.values())
    if facts.drops and not any(facts.drops.values()):
        yield Finding("ok", "rp_filter", "rp_filter accepts the peers' IPv4 packets on every interface that is up")


def _check_tunnels(config: Config, facts: HostFacts) -> Iterator[Finding]:
    primary = config.paths[0]
    for path in config.paths:
        peers = [peer for peer in config.peers if path in config.paths_to(peer)]
        if path.interface in facts.tunnels:
            missing = _as_problems(
                obstacle for peer in peers for obstacle in check_link("allowed ips", config, peer, path, facts)
            )
            yield from missing
            if peers and not missing:
                yield Finding("ok", f"path {path.name}", "WireGuard's AllowedIPs include every peer's addresses")
        if path is primary:
            continue
        yield from _as_problems(
            [obstacle for peer in peers for obstacle in check_link("captured network", config, peer, path, facts)][:1]
        )
        # A peer may be silent because its endpoint has changed, or because it is switched off. The doctor cannot
        # distinguish the two cases. It runs the check as if every peer were running, and reports the results only as
        # notes.
        assumed = replace(facts, answering=frozenset(peer.name for peer in peers))
        for silent in dict.fromkeys(
            obstacle for peer in peers for obstacle in check_link("moved endpoint", config, peer, path, assumed)
        ):
            yield Finding.of("note", silent)
        if facts.devices.get(path.name) is None:
            continue
        if path.interface not in facts.tunnels:
            text = f"{path.interface} is not WireGuard, so it is unknown whether it runs through {primary.interface}"
            remedy = f"if it is a tunnel, check that `ip route get ENDPOINT` does not show {primary.interface}"
            yield Finding("note", f"path {path.name}", text, remedy)
            continue
        captured = _as_problems(check_path("captured endpoint", config, path, facts))
        yield from captured
        tunnel = facts.tunnels[path.interface]
        if tunnel.mark:
            yield Finding("ok", f"path {path.name}", f"{path.interface} marks its own packets with {tunnel.mark:#x}")
        elif not captured and any(peer.endpoint for peer in tunnel.peers):
            text = f"the routes to the endpoints of {path.interface} avoid {primary.interface}"
            yield Finding("ok", f"path {path.name}", text)


def _check_tailscale(config: Config, facts: HostFacts) -> Iterator[Finding]:
    if config.tailscale is None:
        return
    if facts.tailscale is None:
        text = f"tailscaled is not responding at {config.tailscale.socket}"
        remedy = f"{RESTART_TAILSCALED}, or correct tailscale.socket in agent.toml"
        is_down = any(
            link.path == config.tailscale.path and link.state not in ANSWERING_STATES for link in facts.agent.links
        )
        # A frugal node has no link whose failure would be the problem.
        yield Finding(
            "problem" if facts.agent.is_frugal else "note",
            "tailscale",
            text,
            remedy,
            implied=is_down,
            explained_by=STOPS_PROGRAMS,
        )
        return
    problems = _as_problems(
        obstacle for path in config.paths for obstacle in check_path("tailscale", config, path, facts)
    )
    yield from problems
    if not problems:
        yield Finding("ok", "tailscale", describe_tailscale_setup(config, facts.tailscale))
    for expiry in filter(None, (key_expiry_note(config, path, facts) for path in config.paths)):
        yield Finding.of("note", expiry)


def describe_tailscale_setup(config: Config, tailscale: TailscaleSelf) -> str:
    """Describe a Tailscale setup that has passed its checks. Tailscale's own addresses need no routes."""
    text = "Tailscale is running"
    if advertised := [str(address) for address in config.addresses if not in_tailscale_range(ip_network(address))]:
        text += f", and has an approved route to {' and '.join(advertised)}"
    return f"{text}. It accepts other nodes' routes" if tailscale.accepts_routes else text


def _check_path_separation(config: Config, facts: HostFacts) -> Iterator[Finding]:
    if not facts.tailscale_exits:
        return
    links = [(peer, path) for peer in config.peers for path in config.paths_to(peer)]
    problems = _as_problems(
        obstacle for peer, path in links for obstacle in check_link("shared path", config, peer, path, facts)
    )
    yield from problems
    if not problems:
        yield Finding("ok", "tailscale", "Tailscale's own packets are not routed into another path's tunnel")


def _check_cgnat(config: Config, facts: HostFacts) -> Iterator[Finding]:
    if not config.steering.enabled or not any_in_cgnat(config.peers):
        return
    if facts.firewall is None:
        text = f"the doctor cannot read the firewall, to check whether Tailscale drops {CGNAT} on the backup"
        if shutil.which("nft") is None:
            yield Finding("problem", "cgnat", text, "run `sudo apt install nftables`")
        else:
            remedy = "try again when the node is less busy. If that does not help, check `sudo nft list ruleset`"
            yield Finding("note", "cgnat", f"{text}: nft took too long, or failed", remedy, explained_by=STOPS_PROGRAMS)
        return
    found = [
        obstacle
        for path in config.paths
        for peer in config.peers
        for obstacle in check_link("cgnat", config, peer, path, facts)
    ]
    yield from _as_problems(found[:1])
    if not found:
        yield Finding("ok", "cgnat", f"no firewall rule drops {CGNAT} on other interfaces that vagus uses")
