"""Tests the access rules on the real kernel, between two nodes without agents.

Veth pairs take the place of Tailscale and the backup. tests/lab/test_access.py compares the rules with real Tailscale.
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import ExitStack, closing
from ipaddress import ip_address, ip_network

import pytest
from msgspec.structs import replace

from contract.netns import Netns
from support.access_samples import OVERLAY, PI, PI_BACKUP, TUNNEL, VPS, VPS_BACKUP, filter_rule, policy, settings
from vagus_agent.config import Peer, TailscaleConfig
from vagus_agent.diagnostics import access_rules
from vagus_agent.failover.access import service, table
from vagus_agent.failover.access.lockout_watch import PeerAccess, saved_lockouts
from vagus_agent.failover.access.plan import plan_access
from vagus_agent.failover.netfilter.watcher import watch_firewall
from vagus_agent.overlay import access_watch, netmap
from vagus_agent.overlay.devices import ListedDevice
from vagus_agent.overlay.netmap import PolicyReading
from vagus_agent.overlay.saved_policy import PolicyFile
from vagus_lab.polling import DEFAULT_TIMEOUT_S

OPEN, CLOSED, PROBE_PORT = 7000, 7001, 5180
ONE_PORT = policy(filter_rule(VPS.values(), first=OPEN))
FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}
both_versions = pytest.mark.parametrize("version", [4, 6])


class TwoNodes:
    """The nodes `vps` and `pi`, whose traffic is on the backup. Only `pi` gets access rules."""

    def __init__(self, stack):
        self.stack = stack
        self.vps, self.pi = stack.enter_context(closing(Netns())), stack.enter_context(closing(Netns()))
        for name in (OVERLAY, TUNNEL):
            # Without ARP and with equal MAC addresses, a veth pair behaves like a tunnel.
            end = f"{name} address 02:00:00:00:00:01"
            self.vps.ip(f"link add {end} type veth peer {end} netns {self.pi.path}")
        for netns, own, backup in ((self.vps, VPS, VPS_BACKUP), (self.pi, PI, PI_BACKUP)):
            netns.sysctl("net.ipv4.conf.all.rp_filter", 2)
            netns.ip(
                *(f"link set {name} arp off up" for name in (OVERLAY, TUNNEL)),
                f"address add {own[4]} dev lo",
                f"address add {own[6]} dev lo nodad",
                f"address add {backup[4]}/24 dev {TUNNEL}",
                f"address add {backup[6]}/64 dev {TUNNEL} nodad",
            )
        self.route(TUNNEL)

    def route(self, interface):
        for netns, peer in ((self.vps, PI), (self.pi, VPS)):
            netns.ip(*(f"route replace {address} dev {interface}" for address in peer.values()))

    def enforce(self, rules, locked_out=(), **options):
        with self.pi.inside():
            table.install(plan_access(settings(), rules, locked_out), **options)

    def socket(self, netns, kind, address, port=0):
        opened = self.stack.enter_context(netns.socket(FAMILIES[ip_address(address).version], kind))
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        opened.bind((address, port))
        opened.settimeout(DEFAULT_TIMEOUT_S)
        return opened

    def udp_arrives(self, source, target, port, size=1):
        with self.socket(self.pi, socket.SOCK_DGRAM, target, port) as receiver:
            return self.delivers(self.socket(self.vps, socket.SOCK_DGRAM, source), receiver, size)

    @staticmethod
    def delivers(sender, receiver, size=1):
        """Send a datagram, and return whether it arrived. A veth pair delivers it before `sendto` returns."""
        sender.sendto(bytes(size), receiver.getsockname())
        receiver.setblocking(False)
        try:
            return len(receiver.recv(65536)) == size
        except BlockingIOError:
            return False

    def tcp_connects(self, source, target, port, listen_port=None):
        with self.socket(self.pi, socket.SOCK_STREAM, target, listen_port or port) as server:
            server.listen()
            with self.socket(self.vps, socket.SOCK_STREAM, source) as client:
                client.setblocking(False)
                client.connect_ex((target, port))
                # The second call reports the result of the handshake, which has ended by now.
                return client.connect_ex((target, port)) == 0

    def ping_is_answered(self, netns, source, target):
        version = ip_address(target).version
        netns.sysctl("net.ipv4.ping_group_range", "0 0")
        with netns.inside():
            pinger = socket.socket(FAMILIES[version], socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, {4: 1, 6: 58}[version])
        with pinger:
            pinger.bind((source, 0))
            pinger.sendto(bytes([{4: 8, 6: 128}[version], *bytes(7)]), (target, 0))
            try:
                return bool(pinger.recv(100))
            except BlockingIOError:
                return False


@pytest.fixture
def nodes():
    with ExitStack() as stack:
        yield TwoNodes(stack)


@both_versions
@pytest.mark.parametrize(("source", "target"), [(VPS, PI), (VPS_BACKUP, PI_BACKUP), (VPS_BACKUP, PI)])
def test_only_the_allowed_port_is_open_under_each_address(nodes, version, source, target):
    nodes.enforce(ONE_PORT)
    for check in (nodes.tcp_connects, nodes.udp_arrives):
        assert check(source[version], target[version], OPEN)
        assert not check(source[version], target[version], CLOSED)
    assert nodes.ping_is_answered(nodes.vps, source[version], target[version])


@both_versions
@pytest.mark.parametrize(
    "rules", [None, policy(), policy(filter_rule(), shields_up=True)], ids=["never", "none", "shields"]
)
def test_without_rules_only_probes_and_replies_pass(nodes, version, rules):
    nodes.enforce(rules)
    vps, pi = VPS[version], PI[version]
    assert not nodes.tcp_connects(vps, pi, OPEN)
    assert not nodes.udp_arrives(vps, pi, OPEN)
    assert not nodes.ping_is_answered(nodes.vps, vps, pi)
    assert nodes.udp_arrives(vps, pi, PROBE_PORT)
    assert nodes.ping_is_answered(nodes.pi, pi, vps)
    server = nodes.socket(nodes.vps, socket.SOCK_STREAM, vps, OPEN)
    server.listen()
    nodes.socket(nodes.pi, socket.SOCK_STREAM, pi).connect((vps, OPEN))


@both_versions
def test_udp_request_over_tailscale_gets_its_reply_over_the_backup_after_the_rules_change(nodes, version):
    nodes.enforce(policy())
    client = nodes.socket(nodes.pi, socket.SOCK_DGRAM, PI[version])
    server, stranger = (nodes.socket(nodes.vps, socket.SOCK_DGRAM, VPS[version]) for _ in range(2))
    assert not nodes.delivers(server, client)
    nodes.route(OVERLAY)
    assert nodes.delivers(client, server)
    nodes.route(TUNNEL)
    nodes.enforce(ONE_PORT)
    assert nodes.delivers(server, client)
    assert not nodes.delivers(stranger, client)
    nodes.enforce(ONE_PORT, keep_flows=False)
    assert not nodes.delivers(server, client)


@both_versions
def test_fragmented_datagrams_follow_the_rules(nodes, version):
    nodes.enforce(ONE_PORT)
    assert nodes.udp_arrives(VPS[version], PI[version], OPEN, size=5000)
    assert not nodes.udp_arrives(VPS[version], PI[version], CLOSED, size=5000)


def test_rules_apply_to_the_published_port_of_a_container(nodes):
    nodes.enforce(ONE_PORT)
    forward = f"tcp dport {OPEN} dnat to {PI[4]}:80; tcp dport {CLOSED} dnat to {PI[4]}:{OPEN};"
    nodes.pi.run("nft", f"table ip nat {{ chain in {{ type nat hook prerouting priority -100; {forward} }}; }}")
    assert nodes.tcp_connects(VPS[4], PI[4], OPEN, listen_port=80)
    assert not nodes.tcp_connects(VPS[4], PI[4], CLOSED, listen_port=OPEN)


def test_lan_address_is_reachable_only_if_the_node_advertises_it(nodes):
    nodes.pi.ip("address add 192.168.1.2 dev lo")
    nodes.vps.ip(f"route add 192.168.1.2 dev {TUNNEL}")
    nodes.enforce(ONE_PORT)
    assert not nodes.tcp_connects(VPS[4], "192.168.1.2", OPEN)
    nodes.enforce(replace(ONE_PORT, routes=("192.168.1.0/24",)))
    assert nodes.tcp_connects(VPS[4], "192.168.1.2", OPEN)


def test_saved_ruleset_loads_and_means_the_same(nodes, tmp_path):
    nodes.enforce(policy(filter_rule(VPS.values(), first=OPEN - 5, last=OPEN), filter_rule(protocols=[47, 132])))
    for version in (4, 6):
        nodes.socket(nodes.pi, socket.SOCK_DGRAM, PI[version]).sendto(b"fills the set", (VPS[version], OPEN))
    saved = tmp_path / "nftables.conf"
    saved.write_text("flush ruleset\n" + nodes.pi.run("nft", "list ruleset"))
    assert nodes.pi.run("nft", "--json", "list ruleset")
    nodes.pi.run("nft", "-f", str(saved))
    for version in (4, 6):
        assert nodes.udp_arrives(VPS[version], PI[version], OPEN, size=5000)
        assert not nodes.tcp_connects(VPS[version], PI[version], CLOSED)
    nodes.enforce(policy())
    assert not nodes.udp_arrives(VPS[4], PI[4], OPEN)


def test_table_for_a_large_fleet_with_many_rules_loads():
    peers = tuple(Peer(name=f"node-{n}", addresses=(ip_address(f"100.64.1.{n}"),)) for n in range(1, 81))
    rules = [filter_rule([f"100.64.1.{n % 80 + 1}", "100.64.1.0/28"], first=2 * n + 1) for n in range(400)]
    with closing(Netns()) as netns, netns.inside():
        for _ in range(2):
            table.install(plan_access(settings(peers=peers), policy(*rules)))
        assert len(table.fingerprint()) > 800
        table.remove()
        assert table.fingerprint() == ()


# --- peers that the tailnet has locked out ---------------------------------------------------------------------------

both_policies = pytest.mark.parametrize("rules", [policy(filter_rule()), policy(filter_rule(first=OPEN))])


@both_versions
@both_policies
def test_locked_out_peer_reaches_only_own_ports_although_a_rule_admits_everyone(nodes, version, rules):
    nodes.enforce(rules, ["vps"])
    for source, target in ((VPS[version], PI[version]), (VPS_BACKUP[version], PI_BACKUP[version])):
        assert not nodes.tcp_connects(source, target, OPEN)
        assert not nodes.udp_arrives(source, target, OPEN)
        assert not nodes.ping_is_answered(nodes.vps, source, target)
        assert nodes.udp_arrives(source, target, PROBE_PORT)
    nodes.enforce(ONE_PORT)
    assert nodes.tcp_connects(VPS[version], PI[version], OPEN)


@both_versions
@both_policies
def test_lockout_cuts_open_connections_in_both_directions(nodes, version, rules):
    server = nodes.socket(nodes.pi, socket.SOCK_STREAM, PI[version], OPEN)
    server.listen()
    client = nodes.socket(nodes.vps, socket.SOCK_STREAM, VPS[version])
    client.connect((PI[version], OPEN))
    accepted = nodes.stack.enter_context(server.accept()[0])
    nodes.enforce(rules, ["vps"])
    for sender, receiver in ((client, accepted), (accepted, client)):
        sender.send(b"x")
        receiver.setblocking(False)
        with pytest.raises(BlockingIOError):
            receiver.recv(1)
    receiver = nodes.socket(nodes.vps, socket.SOCK_DGRAM, VPS[version], OPEN)
    assert nodes.delivers(nodes.socket(nodes.pi, socket.SOCK_DGRAM, PI[version], PROBE_PORT), receiver)
    with pytest.raises(PermissionError):
        nodes.delivers(nodes.socket(nodes.pi, socket.SOCK_DGRAM, PI[version]), receiver)


def test_broker_on_a_locked_out_peer_stays_reachable(nodes):
    nodes.enforce(policy(filter_rule()), ["vps"])
    broker = nodes.socket(nodes.vps, socket.SOCK_STREAM, VPS_BACKUP[4], 8883)
    broker.listen()
    nodes.socket(nodes.pi, socket.SOCK_STREAM, PI_BACKUP[4]).connect((VPS_BACKUP[4], 8883))
    assert nodes.stack.enter_context(broker.accept()[0])


def test_lockout_covers_the_subnet_behind_a_peer_but_not_another_peer_inside_it(nodes):
    behind, neighbour = "192.168.7.5", "192.168.7.9"
    nodes.vps.ip(*(f"address add {address} dev lo" for address in (behind, neighbour)))
    nodes.pi.ip(f"route add 192.168.7.0/24 dev {TUNNEL}")
    peers = (
        replace(settings().peers[0], prefixes=(ip_network("192.168.7.0/24"),)),
        Peer(name="other", addresses=(ip_address(neighbour),)),
    )
    with nodes.pi.inside():
        table.install(plan_access(settings(peers=peers), policy(filter_rule()), ["vps"]))
    assert [nodes.tcp_connects(source, PI[4], OPEN) for source in (behind, neighbour)] == [False, True]


# --- the service that keeps the table in place -----------------------------------------------------------------------


class RunningService:
    """Runs an `AccessService` on `pi`. The test decides what Tailscale answers."""

    def __init__(self, nodes, state_dir, monkeypatch):
        self.nodes, self.state_dir = nodes, str(state_dir)
        self.reading, self.warnings, self.failures = PolicyReading(), [], []

        async def read_policy(*_):
            return self.reading

        monkeypatch.setattr(netmap, "read_policy", read_policy)
        monkeypatch.setattr(access_watch, "_CURRENT_S", 0.0)

    def run(self, scenario, **changes):
        async def main():
            access = service.AccessService(
                settings(state_dir=self.state_dir, **changes),
                on_failure_change=lambda: self.failures.append(access.has_failed),
                warn=self.warnings.append,
                peers=PeerAccess(reached=lambda *_: {"vps": True}),
            )
            await access.start()
            running = [asyncio.create_task(job) for job in (access.run(), watch_firewall(access.firewall_callbacks))]
            try:
                await scenario(access)
            finally:
                for task in running:
                    task.cancel()

        with self.nodes.pi.inside():
            asyncio.run(main())

    def open_ports(self):
        return [port for port in (OPEN, CLOSED) if self.nodes.udp_arrives(VPS[4], PI[4], port)]

    def is_saved(self):
        return PolicyFile(self.state_dir).load() == self.reading.policy


@pytest.fixture
def agent(nodes, tmp_path, monkeypatch):
    return RunningService(nodes, tmp_path, monkeypatch)


async def eventually(condition):
    async with asyncio.timeout(DEFAULT_TIMEOUT_S):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.01)


def test_lockout_outlives_tailscale_the_agent_and_a_reboot(agent):
    config, laptop = settings(state_dir=agent.state_dir), ListedDevice(id="laptop")
    vps = ListedDevice(id="vps", addresses=tuple(VPS.values()))
    agent.reading = PolicyReading(policy(filter_rule()))

    async def deletion(access):
        access.lockouts.set_devices((laptop,))
        await eventually(lambda: access.report.unlisted_peers == ("vps",) and not agent.open_ports())
        await eventually(lambda: agent.is_saved() and saved_lockouts(config))

    async def start_in_outage(access):
        assert (access.report.unlisted_peers, access.refused_peers, agent.open_ports()) == (("vps",), ("vps",), [])
        access.lockouts.set_devices((laptop, vps))
        await eventually(lambda: agent.open_ports() == [OPEN, CLOSED])

    agent.run(deletion)
    agent.nodes.pi.run("nft", "flush ruleset")
    with agent.nodes.pi.inside():
        access_rules.restore(config)
    assert agent.open_ports() == []
    agent.nodes.pi.run("nft", "flush ruleset")
    agent.reading = PolicyReading()
    agent.run(start_in_outage)


def test_rules_outlive_tailscale_the_agent_and_a_reboot(agent):
    async def first_start(access):
        assert (access.report.state, agent.open_ports()) == ("no-rules", [])
        agent.reading = PolicyReading(ONE_PORT)
        await access.refresh()
        assert (access.report.state, agent.open_ports()) == ("enforced", [OPEN])
        await eventually(agent.is_saved)

    async def start_in_outage(access):
        await access.refresh()
        assert (access.report.state, agent.open_ports()) == ("enforced", [OPEN])

    agent.run(first_start)
    assert agent.open_ports() == [OPEN]
    agent.nodes.pi.run("nft", "flush ruleset")
    agent.reading = PolicyReading()
    agent.run(start_in_outage)


@pytest.mark.parametrize(
    "damage",
    [
        "flush ruleset",
        "flush table inet vagus-access",
        "insert rule inet vagus-access admit accept",
        "add table inet vagus-access { flags dormant; }",
    ],
)
def test_table_is_restored_after_another_program_changes_it(agent, damage):
    async def scenario(_access):
        agent.nodes.pi.run("nft", damage)
        assert agent.open_ports() == [OPEN, CLOSED]
        await eventually(lambda: agent.open_ports() == [OPEN])

    agent.reading = PolicyReading(ONE_PORT)
    agent.run(scenario)


def test_shields_go_up_without_a_network_map_and_a_logout_does_not_lower_them(agent):
    async def scenario(access):
        assert (access.report.state, table.fingerprint()) == ("unrestricted", ())
        for agent.reading in (PolicyReading(shields_up=True), PolicyReading()):
            await access.refresh()
            assert agent.open_ports() == []
        agent.reading = PolicyReading(policy(filter_rule()))
        await access.refresh()
        assert table.fingerprint() == ()

    agent.reading = PolicyReading(policy(filter_rule()))
    agent.run(scenario)


def test_enforcement_can_be_turned_on_and_off_while_the_agent_runs(agent):
    async def scenario(access):
        assert (access.report.state, agent.open_ports()) == ("not-enforced", [OPEN, CLOSED])
        await access.prepare(settings())
        assert agent.open_ports() == [OPEN]
        await access.prepare(settings(tailscale=TailscaleConfig(enforce_access=False)))
        assert agent.open_ports() == [OPEN, CLOSED]

    agent.reading = PolicyReading(ONE_PORT)
    agent.run(scenario, tailscale=TailscaleConfig(enforce_access=False))


def test_refused_table_unknown_rule_and_missing_source_are_reported(agent, monkeypatch):
    install = table.install

    def refuse(*_plan, **_options):
        raise OSError(95, "Operation not supported")

    async def scenario(access):
        assert (access.report.state, access.report.unknown_rules, agent.failures[-1]) == ("failed", 1, True)
        monkeypatch.setattr(table, "install", install)
        agent.reading = PolicyReading(error="no source answers")
        access.read_soon()
        await eventually(lambda: not agent.failures[-1])
        await access.refresh()
        assert (access.report.read_error, agent.open_ports()) == ("no source answers", [OPEN])

    monkeypatch.setattr(table, "install", refuse)
    agent.reading = PolicyReading(replace(ONE_PORT, unknown_rules=1))
    agent.run(scenario)
    for cause in ("1 access rule", "Operation not supported", "no source answers"):
        assert any(cause in warning for warning in agent.warnings)
