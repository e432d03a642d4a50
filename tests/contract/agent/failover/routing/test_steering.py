"""Tests the `Kernel` interface and `Steering` against both the fake kernel and the real one in a namespace."""

from __future__ import annotations

import asyncio
import dataclasses
import logging
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from ipaddress import ip_address, ip_network
from typing import Protocol

import pytest
from msgspec import structs

from contract.kernel_fake import FakeKernel
from contract.netns import Netns
from support import wording
from vagus_agent.base.kernel.entries import Route, Rule, StrayRoute
from vagus_agent.base.kernel.routes import Kernel, Netlink, SteeringError
from vagus_agent.config import Config, MqttConfig, PathConfig, Peer, SteeringConfig, TailscaleConfig
from vagus_agent.failover.routing.layout import wanted_routes
from vagus_agent.failover.routing.steering import Steering, SteeringOutcome, clear
from vagus_agent.links.routes.rules import own_rule
from vagus_agent.links.routes.watch import RouteWatch
from vagus_lab.polling import DEFAULT_TIMEOUT_S, eventually

# Use a very long interval, so that the periodic check of the routes never runs during a test. Every repair must then be
# triggered by a kernel event.
SETTINGS = SteeringConfig(recheck_s=3600.0)
LOG = logging.getLogger("test")
STATIC = 4  # RTPROT_STATIC, which these tests use for other daemons' routes


class KernelHost(Protocol):
    kernel: Kernel

    async def open(self) -> None: ...

    def add_link(self, name: str, addresses: tuple[str, ...] = ()) -> None: ...

    def remove_link(self, name: str) -> None: ...

    def set_link(self, name: str, up: bool) -> None: ...

    def flush_addresses(self, name: str) -> None: ...

    def add_address(self, address: str) -> None: ...

    def remove_address(self, address: str) -> None: ...

    def set_strict(self, device: str) -> None: ...

    def put_route(self, route: Route, protocol: int, table: int = 5180) -> None: ...

    def has_route(self, route: Route, table: int) -> bool: ...

    def flush_table(self) -> None: ...

    def put_rule(self, rule: Rule) -> None: ...

    def delete_rules_at(self, priority: int) -> None: ...

    def destroy(self) -> None: ...


class FakeKernelHost(FakeKernel):
    def __init__(self) -> None:
        super().__init__(SETTINGS)
        self.kernel: Kernel = self

    def destroy(self) -> None: ...


class RealKernelHost:
    def __init__(self) -> None:
        self._netns = Netns()
        self.kernel = Netlink(SETTINGS)

    async def open(self) -> None:
        with self._netns.inside():
            await self.kernel.open()

    def add_link(self, name: str, addresses: tuple[str, ...] = ()) -> None:
        self._netns.ip(f"link add {name} type veth peer name {name}-far")
        for address in addresses:
            length = "64 nodad" if ":" in address else "24"
            self._netns.ip(f"addr add {address}/{length} dev {name}")
        self._netns.ip(f"link set {name}-far up", f"link set {name} up")

    def remove_link(self, name: str) -> None:
        self._netns.ip(f"link del {name}")

    def set_link(self, name: str, up: bool) -> None:
        self._netns.ip(f"link set {name} {'up' if up else 'down'}")

    def flush_addresses(self, name: str) -> None:
        self._netns.ip(f"-4 addr flush dev {name}")

    def add_address(self, address: str) -> None:
        self._netns.ip(f"addr add {address}/{'128 nodad' if ':' in address else '32'} dev lo")

    def remove_address(self, address: str) -> None:
        self._netns.ip(f"addr del {address}/{'128' if ':' in address else '32'} dev lo")

    def set_strict(self, device: str) -> None:
        self._netns.sysctl(f"net.ipv4.conf.{device}.rp_filter", 1)

    def put_route(self, route: Route, protocol: int, table: int = 5180) -> None:
        target = f"{route.destination} dev {route.device}" if route.device else f"unreachable {route.destination}"
        via = f" via {route.gateway} onlink" if route.gateway else ""
        self._netns.ip(
            f"-{route.family} route replace {target}{via} metric {route.metric} table {table} proto {protocol}"
        )

    def has_route(self, route: Route, table: int) -> bool:
        output = self._netns.ip(f"-{route.family} route show table {table}")
        return f"{route.destination.removesuffix('/32')} dev {route.device} " in output

    def flush_table(self) -> None:
        for family in (4, 6):
            self._netns.ip(f"-{family} route flush table 5180")

    def put_rule(self, rule: Rule) -> None:
        self._netns.ip(f"-{rule.family} rule add pref {rule.priority} lookup {rule.table} protocol {rule.protocol}")

    def delete_rules_at(self, priority: int) -> None:
        for family in (4, 6):
            self._netns.ip(f"-{family} rule del pref {priority}")

    def destroy(self) -> None:
        self._netns.close()


@pytest.fixture(params=[FakeKernelHost, RealKernelHost], ids=["fake", "real"])
def host(request: pytest.FixtureRequest) -> Iterator[KernelHost]:
    host: KernelHost = request.param()
    host.add_address("10.99.0.1")
    host.add_address("fd99::1")
    host.add_link("overlay0")
    host.add_link("backup0", ("10.8.0.1", "fd08::1"))
    yield host
    host.destroy()


async def wait_until_idle(steering: Steering) -> None:
    """Wait until `Steering.watch`, which checks the kernel's routes in the background, is between two checks.

    A change made during a check would be reported twice: partly by that check, and fully by the next.
    """
    await asyncio.sleep(0.2)
    async with steering._lock:
        pass


def run_on_host(host: KernelHost, work: Callable[[], Awaitable[None]]) -> None:
    async def inner() -> None:
        await host.open()
        try:
            async with asyncio.timeout(DEFAULT_TIMEOUT_S):
                await work()
        finally:
            await host.kernel.close()

    asyncio.run(inner())


DIRECT = Route(4, "10.99.0.2/32", 100, device="overlay0", source="10.99.0.1")
VIA = Route(4, "10.99.0.2/32", 500, device="backup0", gateway="10.8.0.2", source="10.99.0.1")
UNREACHABLE = Route(4, "10.99.0.2/32", 9999, "unreachable")
DIRECT6 = Route(6, "fd99::2/128", 100, device="overlay0", source="fd99::1")
VIA6 = Route(6, "fd99::2/128", 500, device="backup0", gateway="fd08::2", source="fd99::1")
UNREACHABLE6 = Route(6, "fd99::2/128", 9999, "unreachable")
PREFIX = Route(4, "192.168.20.0/24", 100, device="overlay0", source="10.99.0.1")
ROUTES = (DIRECT, VIA, UNREACHABLE, DIRECT6, VIA6, UNREACHABLE6, PREFIX)


# --- The Kernel interface --------------------------------------------------------------------------------------------


def test_routes_can_be_added_read_back_and_removed_idempotently(host: KernelHost) -> None:
    async def work() -> None:
        kernel = host.kernel
        assert (await kernel.routes()).own == frozenset()
        for route in ROUTES:
            await kernel.replace(route)
            await kernel.replace(route)
        assert (await kernel.routes()).own == frozenset(ROUTES)
        for route in ROUTES:
            await kernel.remove(route)
            await kernel.remove(route)
        assert (await kernel.routes()).own == frozenset()

    run_on_host(host, work)


@pytest.mark.parametrize("host", [RealKernelHost], indirect=True)
def test_route_can_limit_the_tcp_segment_size(host: RealKernelHost) -> None:
    async def work() -> None:
        for route in (VIA, VIA6):
            await host.kernel.replace(route)
            await host.kernel.replace(dataclasses.replace(route, mss=1300))
            assert "advmss 1300" in host._netns.ip(f"-{route.family} route show table {SETTINGS.table}")
            await host.kernel.remove(route)
        assert not (await host.kernel.routes()).own

    run_on_host(host, work)


def test_new_route_replaces_an_old_route_with_the_same_destination_and_metric(host: KernelHost) -> None:
    async def work() -> None:
        for direct, via in ((DIRECT, VIA), (DIRECT6, VIA6)):
            moved = Route(via.family, via.destination, direct.metric, "unicast", via.device, via.gateway, via.source)
            await host.kernel.replace(direct)
            await host.kernel.replace(moved)
            await host.kernel.replace(via)
            assert (await host.kernel.routes()).own == {moved, via}
            await host.kernel.remove(direct)  # no effect: `moved` has replaced this route
            assert (await host.kernel.routes()).own == {moved, via}
            await host.kernel.remove(moved)
            await host.kernel.remove(via)

    run_on_host(host, work)


def test_another_programs_route_is_listed_separately_and_never_removed(host: KernelHost) -> None:
    async def work() -> None:
        foreign = Route(4, "10.99.0.2/32", 100, device="overlay0")
        host.put_route(foreign, protocol=STATIC)
        table = await host.kernel.routes()
        assert (table.own, table.foreign) == (frozenset(), {foreign})
        await host.kernel.remove(foreign)
        assert (await host.kernel.routes()).foreign == {foreign}

    run_on_host(host, work)


@pytest.mark.parametrize(
    ("route", "expected"),
    [
        (Route(4, "10.99.0.2/32", 100, device="nowhere0"), "no interface nowhere0"),
        (Route(4, "10.99.0.2/32", 100, device="down0"), "not up"),
        (Route(6, "fd99::2/128", 100, device="down0"), "not up"),
        (Route(4, "10.99.0.2/32", 100, device="overlay0", source="10.99.0.9"), "service address on lo"),
    ],
)
def test_invalid_route_raises_a_descriptive_steering_error(host: KernelHost, route: Route, expected: str) -> None:
    host.add_link("down0")
    host.set_link("down0", False)

    async def work() -> None:
        with pytest.raises(SteeringError, match=expected):
            await host.kernel.replace(route)

    run_on_host(host, work)


def test_routes_disappear_when_their_interface_goes_down(host: KernelHost) -> None:
    async def work() -> None:
        for route in ROUTES:
            await host.kernel.replace(route)
        up = await host.kernel.interface("overlay0")
        assert up is not None
        assert up.up
        host.set_link("overlay0", False)
        assert (await host.kernel.routes()).own == {VIA, UNREACHABLE, VIA6, UNREACHABLE6}
        down = await host.kernel.interface("overlay0")
        assert down is not None
        assert (down.index, down.up) == (up.index, False)
        host.remove_link("overlay0")
        assert await host.kernel.interface("overlay0") is None

    run_on_host(host, work)


def test_rules_can_be_added_and_read_back_idempotently(host: KernelHost) -> None:
    async def work() -> None:
        kernel = host.kernel
        before = await kernel.rules()
        own_rules = {own_rule(SETTINGS, 4), own_rule(SETTINGS, 6)}
        for rule in (*own_rules, *own_rules):
            await kernel.add_rule(rule)
        assert await kernel.rules() == before | own_rules
        for rule in (*own_rules, *own_rules):
            await kernel.remove_rule(rule)
        assert await kernel.rules() == before

    run_on_host(host, work)


def test_lookup_returns_the_installed_route_with_lowest_metric(host: KernelHost) -> None:
    async def work() -> None:
        kernel = host.kernel
        assert (await kernel.lookup("10.99.0.2", "10.99.0.1")).error
        for family in (4, 6):
            await kernel.add_rule(own_rule(SETTINGS, family))
        for route in ROUTES:
            await kernel.replace(route)
        for peer, own, direct, via in (
            ("10.99.0.2", "10.99.0.1", DIRECT, VIA),
            ("fd99::2", "fd99::1", DIRECT6, VIA6),
        ):
            result = await kernel.lookup(peer, own)
            assert (result.device, result.gateway, result.table) == ("overlay0", None, 5180)
            await kernel.remove(direct)
            result = await kernel.lookup(peer, own)
            assert (result.device, result.gateway, result.table) == ("backup0", via.gateway, 5180)
            await kernel.remove(via)
            result = await kernel.lookup(peer, own)
            assert result.device is None
            assert result.error
        assert (await kernel.lookup("10.99.0.2", "10.99.0.77")).error

    run_on_host(host, work)


def test_kernel_predicts_which_packets_strict_reverse_path_filtering_drops(host: KernelHost) -> None:
    async def work() -> None:
        kernel = host.kernel
        await kernel.add_rule(own_rule(SETTINGS, 4))
        await kernel.replace(DIRECT)
        assert await kernel.drop_reason("10.99.0.2", "10.99.0.1", "backup0") == ""
        host.set_strict("backup0")
        assert "strict rp_filter" in await kernel.drop_reason("10.99.0.2", "10.99.0.1", "backup0")
        assert await kernel.drop_reason("10.99.0.2", "10.99.0.1", "overlay0") == ""
        assert "missing" in await kernel.drop_reason("10.99.0.2", "10.99.0.1", "nowhere0")

    run_on_host(host, work)


def test_only_changes_made_by_other_programs_are_reported_as_events(host: KernelHost) -> None:
    async def work() -> None:
        events: list[str] = []

        async def listen() -> None:
            async for event in host.kernel.events():
                events.append(event)

        listener = asyncio.create_task(listen())
        try:
            await asyncio.sleep(0.2)
            events.clear()  # discard the events for the fixture's links
            for rule in (own_rule(SETTINGS, 4), own_rule(SETTINGS, 6)):
                await host.kernel.add_rule(rule)
            for route in ROUTES:
                await host.kernel.replace(route)
                await host.kernel.remove(route)
                await host.kernel.replace(route)
            await host.kernel.remove_rule(own_rule(SETTINGS, 6))
            await host.kernel.add_rule(own_rule(SETTINGS, 6))
            await asyncio.sleep(0.2)
            assert events == []
            host.delete_rules_at(5180)
            await eventually(lambda: "a rule was removed" in events, "a removed rule is told")
            host.flush_table()
            await eventually(lambda: "a route was changed" in events, "a flushed table is told")
            await asyncio.sleep(0.1)
            events.clear()
            host.put_route(Route(4, "10.99.0.2/32", 100, device="backup0"), protocol=SETTINGS.protocol)
            await eventually(lambda: "a route was changed" in events, "a route in our name is told")
            host.set_link("overlay0", False)
            await eventually(lambda: "an interface changed" in events, "a link that goes down is told")
        finally:
            listener.cancel()

    run_on_host(host, work)


def test_no_netlink_reply_is_left_unread() -> None:
    """A leftover reply would be mistaken for the answer to the next request."""
    host = RealKernelHost()

    async def work() -> None:
        host.add_address("10.99.0.1")
        host.add_link("overlay0")
        for _ in range(3):
            await host.kernel.add_rule(own_rule(SETTINGS, 4))
            await host.kernel.replace(DIRECT)
            await host.kernel.routes()
            await host.kernel.rules()
            await host.kernel.lookup("10.99.0.2", "10.99.0.1")
            await host.kernel.drop_reason("10.99.0.2", "10.99.0.1", "overlay0")
            await host.kernel.remove(DIRECT)
            await host.kernel.remove(DIRECT)
            await host.kernel.lookup("10.99.0.2", "10.99.0.1")
            await host.kernel.remove_rule(own_rule(SETTINGS, 4))
        with pytest.raises(BlockingIOError):
            host.kernel._routes.recv(1)

    try:
        run_on_host(host, work)
    finally:
        host.destroy()


def test_permission_error_names_the_missing_capability() -> None:
    command = [
        "setpriv",
        "--bounding-set",
        "-net_admin",
        "--inh-caps",
        "-net_admin",
        sys.executable,
        "-c",
        _UNPRIVILEGED,
    ]
    result = subprocess.run(command, capture_output=True, text=True, timeout=20, check=True)
    assert "cannot set route" in result.stdout
    assert "not permitted: needs CAP_NET_ADMIN" in result.stdout


_UNPRIVILEGED = """
import asyncio
from vagus_agent.config import SteeringConfig
from vagus_agent.base.kernel.entries import Route
from vagus_agent.base.kernel.routes import Netlink, SteeringError

async def main():
    kernel = Netlink(SteeringConfig())
    try:
        await kernel.replace(Route(4, "192.0.2.1/32", 9999, "unreachable"))
    except SteeringError as error:
        print(error)
    await kernel.close()

asyncio.run(main())
"""


# --- Steering --------------------------------------------------------------------------------------------------------

BERLIN = Peer(
    name="berlin",
    addresses=(ip_address("10.99.0.2"), ip_address("fd99::2")),
    prefixes=(ip_network("192.168.20.0/24"),),
    via={"backup": (ip_address("10.8.0.2"), ip_address("fd08::2"))},
)
OSLO = Peer(name="oslo", addresses=(ip_address("10.99.0.3"),), via={"backup": (ip_address("10.8.0.3"),)})
CONFIG = Config(
    fleet="f",
    node="austin",
    addresses=(ip_address("10.99.0.1"), ip_address("fd99::1")),
    paths=(PathConfig(name="overlay", interface="overlay0"), PathConfig(name="backup", interface="backup0")),
    mqtt=MqttConfig(brokers=()),
    keys_file="/etc/vagus/keys.toml",
    peers=(BERLIN, OSLO),
    steering=SETTINGS,
)
UP = {"overlay": 1, "backup": 2}
OWN_RULES = {own_rule(SETTINGS, 4), own_rule(SETTINGS, 6)}


async def assert_routes_installed(host: KernelHost, overrides: dict[str, str]) -> None:
    assert (await host.kernel.routes()).own == wanted_routes(CONFIG, UP, overrides).routes
    assert await host.kernel.rules() >= OWN_RULES


def test_reconcile_installs_all_routes_and_is_idempotent(host: KernelHost) -> None:
    async def work() -> None:
        steering = Steering(host.kernel, CONFIG, LOG)
        first = await steering.reconcile({}, "start")
        assert first == SteeringOutcome(True, {"berlin": "overlay", "oslo": "overlay"})
        await assert_routes_installed(host, {})
        assert await steering.reconcile({}, "again") == SteeringOutcome(False, {"berlin": "overlay", "oslo": "overlay"})

    run_on_host(host, work)


def test_agent_adds_an_mtu_to_its_existing_routes_without_blaming_another_program(host: KernelHost) -> None:
    async def work() -> None:
        await Steering(host.kernel, CONFIG, LOG).reconcile({"berlin": "backup"}, "start")
        steering = Steering(host.kernel, structs.replace(CONFIG, tailscale=TailscaleConfig()), LOG)
        paths = {"berlin": "backup", "oslo": "overlay"}
        assert await steering.reconcile({"berlin": "backup"}, "upgrade") == SteeringOutcome(True, paths)
        routes = (await host.kernel.routes()).own
        assert {(route.family, route.mtu) for route in routes if route.device == "backup0"} == {(4, 1280), (6, 1280)}
        assert await steering.reconcile({"berlin": "backup"}, "again") == SteeringOutcome(False, paths)

    run_on_host(host, work)


def test_one_peer_can_be_moved_to_the_backup_and_back(host: KernelHost) -> None:
    async def work() -> None:
        steering = Steering(host.kernel, CONFIG, LOG)
        await steering.reconcile({}, "start")
        for _ in range(2):
            moved = await steering.override("berlin", "backup", "overlay down")
            assert moved == SteeringOutcome(True, {"berlin": "backup", "oslo": "overlay"})
            await assert_routes_installed(host, {"berlin": "backup"})
            assert not (await steering.override("berlin", "backup")).changed
            restored = await steering.override("berlin", "overlay", "healed")
            assert restored == SteeringOutcome(True, {"berlin": "overlay", "oslo": "overlay"})
            await assert_routes_installed(host, {})
        assert not (await steering.reconcile({}, "nothing left to do")).changed

    run_on_host(host, work)


def test_moves_do_not_wait_for_a_busy_event_loop(host: KernelHost) -> None:
    async def work() -> None:
        steering, other_tasks = Steering(host.kernel, CONFIG, LOG), []
        await steering.reconcile({}, "start")
        asyncio.get_running_loop().call_soon(other_tasks.append, "another task ran")
        for path in ("backup", "overlay"):
            for peer in ("berlin", "oslo"):
                assert (await steering.override(peer, path)).paths[peer] == path
        assert not other_tasks

    run_on_host(host, work)


def test_move_installs_all_routes_if_none_are_installed_yet(host: KernelHost) -> None:
    async def work() -> None:
        outcome = await Steering(host.kernel, CONFIG, LOG).override("berlin", "backup")
        assert outcome == SteeringOutcome(True, {"berlin": "backup", "oslo": "overlay"})
        await assert_routes_installed(host, {"berlin": "backup"})

    run_on_host(host, work)


def test_move_to_a_missing_interface_fails_and_keeps_the_primary_route(host: KernelHost) -> None:
    async def work() -> None:
        steering = Steering(host.kernel, CONFIG, LOG)
        await steering.reconcile({}, "start")
        host.remove_link("backup0")
        outcome = await steering.override("berlin", "backup")
        assert outcome.paths == {"berlin": "overlay", "oslo": "overlay"}
        assert f"berlin is assigned to backup, {wording.ROUTE_IMPOSSIBLE}; it goes via overlay" in outcome.failed
        assert f"no override backup to berlin: interface backup0 {wording.INTERFACE_GONE}" in outcome.missing

    run_on_host(host, work)


def test_return_to_the_primary_path_reinstalls_its_missing_route(host: KernelHost) -> None:
    async def work() -> None:
        steering = Steering(host.kernel, CONFIG, LOG)
        await steering.reconcile({"berlin": "backup"}, "start")
        host.set_link("overlay0", False)  # the kernel silently removes the interface's routes
        host.set_link("overlay0", True)  # the kernel does not restore the removed routes
        outcome = await steering.override("berlin", "overlay")
        assert outcome.paths["berlin"] == "overlay"

    run_on_host(host, work)


def test_restart_keeps_valid_routes_and_removes_stale_ones(host: KernelHost) -> None:
    async def work() -> None:
        await Steering(host.kernel, CONFIG, LOG).reconcile({"berlin": "backup"}, "first life")
        leftover = Route(4, "10.99.0.9/32", 100, device="overlay0")
        host.put_route(leftover, protocol=SETTINGS.protocol)
        foreign = Route(4, "10.99.0.9/32", 50, device="overlay0")
        host.put_route(foreign, protocol=STATIC)
        host.put_rule(Rule(4, 900, 901, protocol=SETTINGS.protocol))
        outcome = await Steering(host.kernel, CONFIG, LOG).reconcile({"berlin": "backup"}, "restart")
        assert outcome.changed
        assert outcome.paths == {"berlin": "backup", "oslo": "overlay"}
        assert outcome.drift == (
            f"{wording.LEFT_BEHIND}: {leftover}",
            f"{wording.LEFT_BEHIND}: IPv4 rule 900: from all lookup 901",
        )
        await assert_routes_installed(host, {"berlin": "backup"})
        assert (await host.kernel.routes()).foreign == {foreign}
        assert {rule for rule in await host.kernel.rules() if rule.protocol == SETTINGS.protocol} == OWN_RULES

    run_on_host(host, work)


def test_agent_removes_and_reports_its_leftover_routes_in_other_routing_tables(host: KernelHost) -> None:
    strays = (
        StrayRoute(77, Route(4, "10.99.0.2/32", 10, device="overlay0")),
        StrayRoute(77, Route(4, "10.99.0.2/32", 9999, "unreachable")),
        StrayRoute(78, Route(6, "fd99::2/128", 100, device="overlay0")),
    )

    async def work() -> None:
        foreign = Route(4, "10.99.0.9/32", 50, device="overlay0")
        host.put_route(foreign, protocol=STATIC, table=77)
        for stray in strays:
            host.put_route(stray.route, protocol=SETTINGS.protocol, table=stray.table)
        assert await host.kernel.strays() == set(strays)
        outcome = await Steering(host.kernel, CONFIG, LOG).reconcile({}, "start")
        assert (outcome.changed, outcome.failed) == (True, "")
        assert set(outcome.drift) == {f"{wording.LEFT_BEHIND}: {stray}" for stray in strays}
        assert await host.kernel.strays() == frozenset()
        await assert_routes_installed(host, {})
        again = await Steering(host.kernel, CONFIG, LOG).reconcile({}, "again")
        assert again == SteeringOutcome(False, outcome.paths)

        for stray in strays:
            host.put_route(stray.route, protocol=SETTINGS.protocol, table=stray.table)
        removed = await clear(host.kernel, CONFIG, overrides_only=False)
        assert {str(stray) for stray in strays} <= set(removed)
        assert await host.kernel.strays() == frozenset()
        assert host.has_route(foreign, table=77), "another protocol's route must stay"

    run_on_host(host, work)


@pytest.mark.parametrize(
    "stale",
    [
        Route(4, "10.99.0.2/32", 10, device="nobody0"),
        Route(4, "10.99.0.2/32", 10, device="backup0", gateway="10.8.0.77"),
        Route(4, "10.99.0.2/32", 300, device="backup0"),
        Route(6, "fd99::2/128", 10, device="nobody0"),
    ],
    ids=["path", "gateway", "metric", "path6"],
)
def test_restarted_agent_removes_and_reports_a_route_that_it_no_longer_needs(host: KernelHost, stale: Route) -> None:
    host.add_link("nobody0")

    async def work() -> None:
        await Steering(host.kernel, CONFIG, LOG).reconcile({}, "first life")
        host.put_route(stale, protocol=SETTINGS.protocol)
        steering = Steering(host.kernel, CONFIG, LOG)
        assert await steering.installed_overrides() == {}
        outcome = await steering.reconcile({}, "restart")
        assert outcome.drift == (f"{wording.LEFT_BEHIND}: {stale}",)
        await assert_routes_installed(host, {})

        outcomes: list[SteeringOutcome] = []
        watch = asyncio.create_task(steering.watch(outcomes.append))
        try:
            await wait_until_idle(steering)
            assert outcomes == []
            host.put_route(stale, protocol=SETTINGS.protocol)
            await eventually(lambda: outcomes, "it is drift while we run, too")
            assert outcomes[-1].drift == (f"unexpected route with our protocol number: {stale}",)
            assert outcomes[-1].paths == {"berlin": "overlay", "oslo": "overlay"}
            await assert_routes_installed(host, {})
        finally:
            watch.cancel()

    run_on_host(host, work)


def test_restarted_agent_learns_from_the_kernel_which_peers_were_moved(host: KernelHost) -> None:
    async def work() -> None:
        assert await Steering(host.kernel, CONFIG, LOG).installed_overrides() is None
        await Steering(host.kernel, CONFIG, LOG).reconcile({"berlin": "backup"}, "first life")
        overrides = await Steering(host.kernel, CONFIG, LOG).installed_overrides()
        assert overrides == {"berlin": "backup"}
        assert not (await Steering(host.kernel, CONFIG, LOG).reconcile(overrides, "restart")).changed

    run_on_host(host, work)


def test_another_programs_conflicting_route_is_reported_but_not_replaced(host: KernelHost) -> None:
    async def work() -> None:
        foreign = Route(4, "10.99.0.2/32", 10, device="backup0")
        host.put_route(foreign, protocol=STATIC)
        outcome = await Steering(host.kernel, CONFIG, LOG).reconcile({"berlin": "backup"}, "start")
        assert "another protocol's route conflicts with ours in table 5180" in outcome.failed
        assert outcome.paths == {"berlin": "", "oslo": "overlay"}
        assert (await host.kernel.routes()).foreign == {foreign}

    run_on_host(host, work)


def test_error_names_another_programs_rule_that_diverts_a_peers_traffic(host: KernelHost) -> None:
    async def work() -> None:
        host.put_route(Route(4, "10.99.0.0/24", 1, device="backup0"), protocol=STATIC, table=77)
        capturing_rule = Rule(4, 100, 77, protocol=STATIC)
        host.put_rule(capturing_rule)
        outcome = await Steering(host.kernel, CONFIG, LOG).reconcile({}, "start")
        assert outcome.paths["oslo"] == ""
        assert "oslo (10.99.0.3) should go via overlay, but the kernel reports: dev backup0, table 77" in outcome.failed
        assert f"perhaps because of {capturing_rule} (protocol 4, static)" in outcome.failed

    run_on_host(host, work)


@pytest.mark.parametrize("destination", ["10.99.0.2/32", "192.168.20.0/25"], ids=["better metric", "more specific"])
def test_another_programs_route_with_a_lower_metric_is_reported_but_kept(host: KernelHost, destination: str) -> None:
    foreign = Route(4, destination, 5, device="backup0")
    address = "10.99.0.2" if destination.endswith("/32") else "192.168.20.0/24"

    async def work() -> None:
        steering = Steering(host.kernel, CONFIG, LOG)
        await steering.reconcile({}, "start")
        host.put_route(foreign, protocol=STATIC)
        outcome = await steering.reconcile({}, "look")
        assert outcome.failed == (
            f"berlin ({address}) should go via overlay, but the kernel reports: dev backup0, table 5180; perhaps "
            f"because of another protocol's route in our table: {foreign}"
        )
        assert (await host.kernel.routes()).foreign == {foreign}

    run_on_host(host, work)


def test_rule_that_diverts_traffic_to_a_peers_subnet_is_reported_but_does_not_block_moves(host: KernelHost) -> None:
    async def work() -> None:
        host.put_route(Route(4, "192.168.20.0/24", 1, device="backup0"), protocol=STATIC, table=77)
        steering = Steering(host.kernel, CONFIG, LOG)
        assert not (await steering.reconcile({}, "start")).failed
        host.put_rule(Rule(4, 100, 77, protocol=STATIC))
        outcome = await steering.reconcile({}, "look")
        template = (
            "berlin (192.168.20.0/24) should go via {}, but the kernel reports: dev backup0, table 77; perhaps because"
        )
        assert outcome.failed.startswith(f"{template.format('overlay')} of IPv4 rule 100")
        assert outcome.paths == {"berlin": "overlay", "oslo": "overlay"}
        outcome = await steering.override("berlin", "backup")
        assert outcome.failed.startswith(template.format("backup"))
        assert outcome.paths == {"berlin": "backup", "oslo": "overlay"}

    run_on_host(host, work)


def test_agent_removes_a_route_of_its_own_that_appears_in_another_table(host: KernelHost) -> None:
    """Such a route can appear when someone restores all routing tables.

    The agent must not remove the routes of other programs from the same table.
    """
    own_route, foreign = Route(4, "10.99.0.9/32", 7, device="backup0"), Route(4, "10.99.0.8/32", 7, device="backup0")

    async def work() -> None:
        steering = Steering(host.kernel, CONFIG, LOG)
        outcomes: list[SteeringOutcome] = []
        await steering.reconcile({}, "start")
        watch = asyncio.create_task(steering.watch(outcomes.append))
        try:
            await wait_until_idle(steering)
            host.put_route(foreign, protocol=STATIC, table=300)
            for table in (300, 200):
                await wait_until_idle(steering)
                outcomes.clear()
                host.put_route(own_route, protocol=SETTINGS.protocol, table=table)
                await eventually(lambda: outcomes, "it is told")
                assert outcomes[-1].drift == (f"unexpected route with our protocol number: {own_route} table {table}",)
                assert not outcomes[-1].failed
                assert not host.has_route(own_route, table)
            assert host.has_route(foreign, 300)
        finally:
            watch.cancel()

    run_on_host(host, work)


def test_agent_reports_when_a_rule_starts_and_stops_diverting_its_traffic(host: KernelHost) -> None:
    async def work() -> None:
        host.put_route(Route(4, "10.99.0.0/24", 1, device="backup0"), protocol=STATIC, table=77)
        steering = Steering(host.kernel, CONFIG, LOG)
        outcomes: list[SteeringOutcome] = []
        assert not (await steering.reconcile({}, "start")).failed
        watch = asyncio.create_task(steering.watch(outcomes.append))
        try:
            await wait_until_idle(steering)
            assert outcomes == []
            for family in (4, 6):
                host.put_rule(Rule(family, 100, 77, protocol=STATIC))
            await eventually(lambda: outcomes, "a rule before ours is news")
            assert "perhaps because of IPv4 rule 100: from all lookup 77 (protocol 4, static)" in outcomes[-1].failed
            assert Rule(4, 100, 77, protocol=STATIC) in await host.kernel.rules(), "another program's rule must stay"
            await wait_until_idle(steering)
            host.delete_rules_at(100)
            await eventually(lambda: not outcomes[-1].failed, "its end is news too")
            assert outcomes[-1].paths == {"berlin": "overlay", "oslo": "overlay"}
        finally:
            watch.cancel()

    run_on_host(host, work)


def test_ipv6_route_failure_does_not_block_ipv4_moves(host: KernelHost) -> None:
    config = Config(
        fleet="f",
        node="austin",
        addresses=(ip_address("10.99.0.1"), ip_address("fd99::77")),  # fd99::77 is not on lo
        paths=CONFIG.paths,
        mqtt=CONFIG.mqtt,
        keys_file=CONFIG.keys_file,
        peers=CONFIG.peers,
        steering=SETTINGS,
    )

    async def work() -> None:
        steering = Steering(host.kernel, config, LOG)
        assert "service address on lo" in (await steering.reconcile({}, "start")).failed
        for path in ("backup", "overlay"):
            outcome = await steering.override("berlin", path)
            assert outcome.failed
            lookup = await host.kernel.lookup("10.99.0.2", "10.99.0.1")
            assert lookup.device == f"{path}0"

    run_on_host(host, work)


def test_agent_repairs_routes_that_another_program_changed_and_reports_that_once(host: KernelHost) -> None:
    async def work() -> None:
        steering = Steering(host.kernel, CONFIG, LOG)
        outcomes: list[SteeringOutcome] = []
        indexes: list[dict[str, int | None]] = []
        await steering.reconcile({"berlin": "backup"}, "start")
        watch = asyncio.create_task(steering.watch(outcomes.append, lambda current: indexes.append(dict(current))))
        try:
            await eventually(lambda: indexes, "interfaces are told at the start")
            await wait_until_idle(steering)
            assert outcomes == []

            host.delete_rules_at(5180)
            await eventually(lambda: outcomes, "a removed rule is drift")
            assert "rule 5180" in " ".join(outcomes[-1].drift)
            await assert_routes_installed(host, {"berlin": "backup"})

            await wait_until_idle(steering)
            outcomes.clear()
            host.flush_table()
            await eventually(lambda: outcomes, "a flushed table is drift")
            assert "routes to 10.99.0.2/32 were missing or changed: metric 10, 100, 500, 9999" in outcomes[-1].drift
            await assert_routes_installed(host, {"berlin": "backup"})

            await wait_until_idle(steering)
            outcomes.clear()
            before = indexes[-1]
            host.remove_link("overlay0")
            await eventually(lambda: outcomes, "a path that changed is told")
            assert outcomes[-1].paths == {"berlin": "backup", "oslo": "backup"}
            assert outcomes[-1].drift == ()
            assert indexes[-1] == {**before, "overlay": None}

            await wait_until_idle(steering)
            outcomes.clear()
            host.add_link("overlay0")
            await eventually(
                lambda: outcomes and outcomes[-1].paths["oslo"] == "overlay", "the first rung comes back at once"
            )
            assert outcomes[-1].drift == ()
            assert indexes[-1]["overlay"] not in (None, before["overlay"])
            await assert_routes_installed(host, {"berlin": "backup"})
        finally:
            watch.cancel()

    run_on_host(host, work)


def test_routes_lost_when_a_tunnel_stops_are_not_reported_as_external_changes(host: KernelHost) -> None:
    """`tailscale down` keeps the interface but removes its addresses."""

    async def work() -> None:
        host.remove_link("overlay0")
        host.add_link("overlay0", ("100.64.0.1",))
        steering = Steering(host.kernel, CONFIG, LOG)
        await steering.reconcile({}, "start")
        host.flush_addresses("overlay0")
        outcome = await steering.reconcile({}, "recheck")
        assert (outcome.changed, outcome.drift) == (True, ())
        await assert_routes_installed(host, {})
        host.flush_table()
        assert (await steering.reconcile({}, "recheck")).drift

    run_on_host(host, work)


@pytest.mark.parametrize("address", ["10.99.0.1", "fd99::1"])
def test_routes_are_restored_when_a_lost_service_address_comes_back(host: KernelHost, address: str) -> None:
    async def work() -> None:
        steering = Steering(host.kernel, CONFIG, LOG)
        outcomes: list[SteeringOutcome] = []
        await steering.reconcile({"berlin": "backup"}, "start")
        watch = asyncio.create_task(steering.watch(outcomes.append))
        try:
            await wait_until_idle(steering)
            assert outcomes == []
            host.remove_address(address)
            await eventually(lambda: outcomes and outcomes[-1].failed, "its end is told")
            host.add_address(address)
            await eventually(lambda: not outcomes[-1].failed, "its return is news: nobody waits for the next look")
            await assert_routes_installed(host, {"berlin": "backup"})
        finally:
            watch.cancel()

    run_on_host(host, work)


def test_clearing_the_routes_never_removes_those_of_other_programs(host: KernelHost) -> None:
    async def work() -> None:
        foreign = Route(4, "10.99.0.9/32", 50, device="overlay0")
        host.put_route(foreign, protocol=STATIC)
        before = await host.kernel.rules()
        steering = Steering(host.kernel, CONFIG, LOG)
        await steering.reconcile({"oslo": "backup"}, "start")
        assert await steering.clear(overrides_only=True) == ["10.99.0.3/32 via 10.8.0.3 dev backup0 metric 10"]
        await assert_routes_installed(host, {})
        removed = await steering.clear(overrides_only=False)
        assert len(removed) == len(OWN_RULES) + len(wanted_routes(CONFIG, UP, {}).routes)
        table = await host.kernel.routes()
        assert (table.own, table.foreign) == (frozenset(), {foreign})
        assert await host.kernel.rules() == before
        assert await steering.clear(overrides_only=False) == []

    run_on_host(host, work)


def test_route_watch_finds_the_paths_that_steering_has_installed_and_changes_nothing(host: KernelHost) -> None:
    async def work() -> None:
        watch = RouteWatch(host.kernel, CONFIG, LOG)
        for overrides in ({}, {"berlin": "backup"}):
            paths = (await Steering(host.kernel, CONFIG, LOG).reconcile(overrides, "move")).paths
            routes = await host.kernel.routes()
            assert await watch.reconcile({}, "look") == SteeringOutcome(paths=paths)
            assert (paths["berlin"], await host.kernel.routes()) == (overrides.get("berlin", "overlay"), routes)

    run_on_host(host, work)


def test_agent_removes_its_routes_and_adds_none_when_steering_is_turned_off(host: KernelHost) -> None:
    async def work() -> None:
        await Steering(host.kernel, CONFIG, LOG).reconcile({}, "on")
        off = Config(
            fleet="f",
            node="austin",
            addresses=CONFIG.addresses,
            paths=CONFIG.paths,
            mqtt=CONFIG.mqtt,
            keys_file=CONFIG.keys_file,
            peers=CONFIG.peers,
            steering=SteeringConfig(enabled=False),
        )
        steering = Steering(host.kernel, off, LOG)
        assert (await steering.reconcile({}, "off")).changed
        assert (await host.kernel.routes()).own == frozenset()
        assert not {rule for rule in await host.kernel.rules() if rule.protocol == SETTINGS.protocol}
        outcome = await steering.override("berlin", "backup")
        assert not outcome.changed
        assert (await host.kernel.routes()).own == frozenset()

    run_on_host(host, work)
