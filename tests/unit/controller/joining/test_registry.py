"""Tests join lines, the shell commands that add a node, and the settings that a joining node receives.

The secret token in a join line is valid for one hour and for one machine.
"""

from __future__ import annotations

import hashlib
import tomllib
from collections.abc import Collection
from ipaddress import ip_network
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from vagus_agent.base.settings.loader import load
from vagus_agent.config import ClusterConfig
from vagus_agent.failover.cluster.plan import ALL_ENABLED
from vagus_controller.config import JoinConfig
from vagus_controller.ctl.nodes import as_inventory
from vagus_controller.joining import endpoints, registry, registry_file
from vagus_controller.joining.registry import LINE_LIFETIME_S, JoinLine, Registry, RegistryEntry
from vagus_controller.joining.settings import agent_toml, tunnel_port
from vagus_controller.models.records import Refused
from vagus_controller.models.views import AddedView
from vagus_protocol.tailscale import TAILSCALE_NETWORKS
from vagus_runtime.settings import ConfigError

NETWORKS = (("10.99.0.0/24", "fd99::/64"), ("10.88.0.0/24",))
NOW = 1000.0


def entry(name: str, secret: str, now: float = NOW, **fields: Any) -> RegistryEntry:
    return RegistryEntry(
        name=name, line=JoinLine(secret=registry.digest(secret), ends_at=now + LINE_LIFETIME_S), **fields
    )


def registry_with_invitations(*names: str) -> Registry:
    """Return a registry with a pending invitation for each name. Each invitation uses the name as its secret."""
    current = Registry()
    for name in names:
        current = registry.invite(current, entry(name, name), (), again=False)
    return current


def claim(
    before: Registry, secret: str, machine: str, now: float = NOW, taken: Collection[str] = (), *, here: bool = False
) -> tuple[Registry, RegistryEntry]:
    return registry.claim(before, secret, machine, now, networks=NETWORKS, in_use=taken, endpoint="", is_local=here)


def test_join_token_works_for_one_machine_which_may_retry() -> None:
    before = registry_with_invitations("tokyo")
    after, tokyo = claim(before, "tokyo", "m1")
    assert (tokyo.addresses, tokyo.inner, tokyo.joined_at) == (("10.99.0.2", "fd99::2"), ("10.88.0.2",), NOW)
    # The machine retries because the controller crashed before responding, or the response was lost.
    assert claim(after, "tokyo", "m1", NOW + 60) == (after, tokyo)
    with pytest.raises(Refused, match="already used by another machine, which joined as tokyo"):
        claim(after, "tokyo", "m2")


def test_only_first_of_two_machines_can_claim_a_join_token() -> None:
    after, _ = claim(registry_with_invitations("tokyo"), "tokyo", "m1")
    with pytest.raises(Refused, match="already used"):
        claim(after, "tokyo", "m2")
    assert [node.name for node in after.nodes] == ["tokyo"]


def test_join_token_expires_after_an_hour() -> None:
    before = registry_with_invitations("tokyo")
    assert registry.expire(before, NOW + LINE_LIFETIME_S - 1) is before
    with pytest.raises(Refused, match="has expired"):
        claim(before, "tokyo", "m1", NOW + LINE_LIFETIME_S)
    after = registry.expire(before, NOW + LINE_LIFETIME_S)
    assert after.nodes == ()
    with pytest.raises(Refused, match="has expired"):
        claim(after, "tokyo", "m1", NOW + LINE_LIFETIME_S + 5)


def test_joined_node_stays_registered_when_its_token_expires() -> None:
    after, tokyo = claim(registry_with_invitations("tokyo"), "tokyo", "m1")
    assert registry.expire(after, NOW + LINE_LIFETIME_S).nodes == (replace(tokyo, line=None),)


def test_wrong_join_token_is_refused() -> None:
    with pytest.raises(Refused, match="is no longer valid"):
        claim(registry_with_invitations("tokyo"), "berlin", "m1")


def test_inviting_an_existing_node_name_is_refused() -> None:
    with pytest.raises(Refused, match="choose another name"):
        registry.invite(Registry(), entry("tokyo", "x"), {"tokyo"}, again=False)
    joined, _ = claim(registry_with_invitations("tokyo"), "tokyo", "m1")
    with pytest.raises(Refused, match="--again"):
        registry.invite(joined, entry("tokyo", "x"), {"tokyo"}, again=False)


def test_new_join_token_invalidates_the_previous_one() -> None:
    after = registry.invite(registry_with_invitations("tokyo"), entry("tokyo", "newer"), {"tokyo"}, again=False)
    with pytest.raises(Refused, match="has a newer line"):
        claim(after, "tokyo", "m1")
    assert claim(after, "newer", "m1")[1].name == "tokyo"


def test_a_node_with_a_new_disk_keeps_its_addresses() -> None:
    joined, tokyo = claim(registry_with_invitations("tokyo", "berlin"), "tokyo", "m1")
    reinvited = registry.invite(joined, entry("tokyo", "newer"), {"tokyo"}, again=True)
    _, rejoined = claim(reinvited, "newer", "m2")
    assert (rejoined.addresses, rejoined.inner) == (tokyo.addresses, tokyo.inner)


def test_removed_node_cannot_rejoin_until_it_is_invited_again() -> None:
    joined, _ = claim(registry_with_invitations("tokyo"), "tokyo", "m1")
    removed = registry.remove(joined, "tokyo")
    assert (removed.nodes, removed.removed) == ((), ("tokyo",))
    with pytest.raises(Refused):
        claim(removed, "tokyo", "m1")
    with pytest.raises(KeyError):
        registry.remove(removed, "tokyo")
    assert registry.invite(removed, entry("tokyo", "x"), (), again=False).removed == ()


def test_nodes_get_unique_addresses_and_controller_host_gets_the_first() -> None:
    current = registry_with_invitations("a", "b", "c", "d")
    current, a = claim(current, "a", "ma", taken={"10.88.0.2"})
    current, b = claim(current, "b", "mb", here=True)
    current, c = claim(current, "c", "mc")
    assert [node.addresses[0] for node in (a, b, c)] == ["10.99.0.3", "10.99.0.1", "10.99.0.2"]
    with pytest.raises(Refused, match="no free address left"):
        registry.claim(
            current, "d", "md", NOW, networks=(["10.0.0.0/30"], []), in_use={"10.0.0.2"}, endpoint="", is_local=False
        )


def test_node_registry_round_trips_and_rejects_invalid_files(tmp_path: Path) -> None:
    assert registry_file.read(tmp_path) == Registry()
    joined, _ = claim(registry_with_invitations("tokyo"), "tokyo", "m1")
    registry_file.save(tmp_path, joined)
    assert registry_file.read(tmp_path) == joined
    for content, expected in (
        ('{"v":1,"nodes":[{"name":"../../etc/shadow"}]}', "is not a valid node name"),
        ('{"v":2}', "written by a newer vagus-controller"),
        ('{"v":1', "damaged"),
    ):
        (tmp_path / registry_file.FILE_NAME).write_text(content)
        with pytest.raises(ConfigError, match=expected):
            registry_file.read(tmp_path)


JOIN = JoinConfig(
    address="austin.example.org",
    service_networks=tuple(map(ip_network, NETWORKS[0])),
    backup_networks=tuple(map(ip_network, NETWORKS[1])),
)


@pytest.mark.parametrize("tailscale", [True, False])
def test_joined_node_tries_to_reach_the_broker_over_the_backup_network_first(tmp_path: Path, tailscale: bool) -> None:
    current, austin = claim(registry_with_invitations("austin", "tokyo"), "austin", "m1", here=True)
    _, tokyo = claim(current, "tokyo", "m2")
    tokyo = replace(tokyo, site='A "quoted" \\ site', endpoint="[2001:db8::5]:51820")
    file = tmp_path / "agent.toml"
    file.write_text(agent_toml("home", JOIN, tokyo, austin, tailscale=tailscale))
    config = load(file)
    assert (config.node, config.site, config.paths[-1].endpoint) == ("tokyo", tokyo.site, tokyo.endpoint)
    assert [path.name for path in config.paths] == ["overlay", "backup"][not tailscale :]
    assert (config.tailscale is not None and config.tailscale.enforce_access) == tailscale
    assert [(broker.host, broker.peer) for broker in config.mqtt.brokers] == [
        ("10.88.0.1", "austin"),
        ("austin.example.org", ""),
    ]
    file.write_text(agent_toml("home", JOIN, austin, austin, tailscale=tailscale))
    assert [broker.host for broker in load(file).mqtt.brokers] == ["127.0.0.1"]
    assert tomllib.loads(file.read_text())["fleet"] == "home"


JOIN_KEEPING_ADDRESSES = replace(JOIN, service_networks=tuple(map(ip_network, TAILSCALE_NETWORKS)), keep_addresses=True)


def claim_keeping_addresses(
    before: Registry, secret: str, *addresses: str, taken: Collection[str] = ()
) -> tuple[Registry, RegistryEntry]:
    networks = TAILSCALE_NETWORKS, NETWORKS[1]
    return registry.claim(
        before,
        secret,
        secret,
        NOW,
        networks=networks,
        in_use=taken,
        endpoint="",
        is_local=False,
        keep_addresses=addresses,
    )


def test_node_keeps_its_tailscale_addresses_and_can_rejoin_with_new_ones() -> None:
    current, tokyo = claim_keeping_addresses(
        registry_with_invitations("tokyo"), "tokyo", "FD7A:115C:A1E0::7", "192.168.1.5", "junk", "100.70.0.7"
    )
    assert (tokyo.addresses, tokyo.inner) == (("100.70.0.7", "fd7a:115c:a1e0::7"), ("10.88.0.2",))
    for address in ("100.70.0.7", "100.70.0.8"):
        reinvited = registry.invite(current, entry("tokyo", "new"), (), again=True)
        _, renewed = claim_keeping_addresses(reinvited, "new", address, taken=tokyo.addresses)
        assert (renewed.addresses, renewed.inner) == ((address,), tokyo.inner)


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        ((), "tailscale up"),
        (("10.99.0.1", "fd7a:115c:a1e0::7%eth0"), "tailscale up"),
        (("100.70.0.7",), "another node"),
    ],
)
def test_a_machine_without_a_tailscale_address_of_its_own_is_refused(addresses: tuple[str, ...], expected: str) -> None:
    current, _ = claim_keeping_addresses(registry_with_invitations("austin", "tokyo"), "austin", "100.70.0.7")
    with pytest.raises(Refused, match=expected):
        claim_keeping_addresses(current, "tokyo", *addresses)


def test_cluster_settings_are_turned_on_only_if_nodes_keep_tailscale_addresses(tmp_path: Path) -> None:
    _, tokyo = claim_keeping_addresses(registry_with_invitations("tokyo"), "tokyo", "100.70.0.7")
    tokyo = replace(tokyo, endpoint="203.0.113.7:51822")
    for join, expected in ((JOIN_KEEPING_ADDRESSES, ALL_ENABLED), (JOIN, ClusterConfig())):
        text = agent_toml("home", join, tokyo, None, tailscale=True, port=tunnel_port(flannel_wireguard=True))
        (tmp_path / "agent.toml").write_text(text)
        config = load(tmp_path / "agent.toml")
        assert (config.cluster, config.paths[-1].tunnel.port) == (expected, 51822)


def test_join_secret_is_stored_only_as_a_hash() -> None:
    assert registry.digest("s") == hashlib.sha256(b"s").hexdigest()
    assert "tokyo-secret" not in repr(registry.invite(Registry(), entry("tokyo", "tokyo-secret"), (), again=False))


def test_each_node_behind_nat_gets_a_different_listen_port() -> None:
    def port(number: int, endpoint: str = "") -> int:
        node = RegistryEntry(name="pi", inner=(f"10.88.0.{number}",), endpoint=endpoint)
        settings = tomllib.loads(agent_toml("home", JOIN, node, None, tailscale=False))
        return int(settings["paths"][0]["tunnel"].get("port", 51820))

    assert len({port(number) for number in range(1, 255)} - {51820, 51821}) == 254
    assert port(2, "home.example.org:51820") == 51820
    joined = {"site": "", "addresses": (), "joined_at": NOW, "line_ends_in_s": None, "who": ""}
    assert f"vagus_backup_port: {port(2)}" in as_inventory(
        AddedView(name="pi", backup_addresses=("10.88.0.2",), **joined)
    )


@pytest.mark.parametrize(
    ("client", "addresses", "endpoint"),
    [
        ("192.0.2.7", ["127.0.0.1", "192.0.2.7"], "192.0.2.7:51820"),
        ("::ffff:192.0.2.7", ["192.0.2.7"], "192.0.2.7:51820"),
        ("2001:db8::7", ["100.64.0.7", "192.0.2.7", "2001:db8:0::7"], "192.0.2.7:51820"),
        ("2001:db8::7", ["192.168.1.7", "2001:db8::7"], ""),
        ("192.0.2.7", ["192.168.1.7", "no address"], ""),
        *((each, [each], "") for each in ("192.168.1.7", "100.64.0.7", "fd7a:115c:a1e0::7", "10.42.1.0", "10.88.0.7")),
    ],
)
def test_controller_guesses_the_endpoint_of_a_node_only_from_a_public_ipv4_address(
    client: str, addresses: list[str], endpoint: str
) -> None:
    assert endpoints.guess(JOIN, client, addresses, is_local=False) == endpoint


@pytest.mark.parametrize(
    "host",
    ["100.64.0.1", "::ffff:100.64.0.1", "a.tail1.TS.net.", "fd99:0::1", "10.88.0.1", "10.42.0.1", "240.0.0.1", "a b"],
)
def test_endpoint_inside_overlay_backup_or_pod_network_is_rejected(host: str) -> None:
    assert endpoints.endpoint_error(f"[{host}]:51820" if ":" in host else f"{host}:51820", JOIN)
    assert endpoints.guess(replace(JOIN, address=host), "127.0.0.1", [], is_local=True) == ""


@pytest.mark.parametrize("host", ["austin.example.org", "192.168.1.2", "[2001:db8::1]"])
def test_node_on_the_controllers_host_uses_the_controllers_address_as_its_endpoint(host: str) -> None:
    assert endpoints.guess(replace(JOIN, address=host.strip("[]")), "127.0.0.1", [], is_local=True) == f"{host}:51820"


def test_reinvited_node_gets_the_endpoint_from_the_invitation() -> None:
    joined, _ = claim(registry_with_invitations("tokyo"), "tokyo", "m1")
    reinvited = registry.invite(joined, entry("tokyo", "newer", endpoint="a.example:51820"), (), again=True)
    assert claim(reinvited, "newer", "m2")[1].endpoint == "a.example:51820"


def test_join_request_without_a_machine_key_is_refused() -> None:
    with pytest.raises(Refused, match="must name the machine's key"):
        claim(registry_with_invitations("tokyo"), "tokyo", "")


def test_addresses_of_a_removed_node_go_to_another_machine_only_if_none_are_free() -> None:
    joined, tokyo = claim(registry_with_invitations("tokyo", "lima"), "tokyo", "m1")
    removed = registry.remove(joined, "tokyo")
    assert claim(removed, "lima", "m2")[1].addresses[0] == "10.99.0.3"
    for fields in (
        {"current_addresses": tokyo.addresses, "in_use": ()},
        {"in_use": [f"10.99.0.{n}" for n in range(3, 255)]},
    ):
        _, lima = registry.claim(removed, "lima", "m2", NOW, networks=NETWORKS, endpoint="", is_local=False, **fields)
        assert lima.addresses == tokyo.addresses


def test_site_and_endpoint_of_a_node_are_updated_when_it_joins_again() -> None:
    current = registry_with_invitations("tokyo")
    for secret, seen in (("tokyo", "192.0.2.10:51820"), ("new", "192.0.2.77:51820"), ("behind NAT", "")):
        current = registry.invite(current, entry("tokyo", secret, site=secret), (), again=True)
        current, tokyo = registry.claim(
            current, secret, secret, NOW, networks=NETWORKS, in_use=(), endpoint=seen, is_local=False
        )
        assert (tokyo.site, tokyo.endpoint) == (secret, seen)


def test_machine_without_ipv6_gets_only_ipv4_addresses(tmp_path: Path) -> None:
    join = replace(JOIN, backup_networks=(*JOIN.backup_networks, ip_network("fd88::/64")))
    networks = NETWORKS[0], [*map(str, join.backup_networks)]
    _, pi = registry.claim(
        registry_with_invitations("pi"),
        "pi",
        "m",
        NOW,
        networks=networks,
        in_use=(),
        endpoint="",
        is_local=False,
        ipv6=False,
    )
    assert (pi.addresses, pi.inner) == (("10.99.0.2",), ("10.88.0.2",))
    (tmp_path / "agent.toml").write_text(agent_toml("home", join, pi, None, tailscale=True, used_ports=[52002]))
    assert load(tmp_path / "agent.toml").paths[1].tunnel.port == 52003
    assert tunnel_port(flannel_wireguard=False, used_ports=[51820, 51822]) == 51823


def test_exported_site_name_is_not_evaluated_as_ansible_template() -> None:
    joined = {"addresses": (), "joined_at": NOW, "line_ends_in_s": None, "who": "", "backup_addresses": ("10.88.0.2",)}
    assert 'vagus_site: !unsafe "{{ 6 * 7 }}"' in as_inventory(AddedView(name="pi", site="{{ 6 * 7 }}", **joined))
