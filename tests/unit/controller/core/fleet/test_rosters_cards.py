"""Tests how the controller validates the addresses and keys that a node publishes for the member list (roster).

Only well-formed parts are passed on, and addresses and keys are compared by value.
"""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from vagus_controller.core.fleet.rosters import Rosters
from vagus_protocol.messages import Card, Member, Tunnel
from vagus_protocol.signing import seal_card

KEY = b"k" * 32


def member(name: str, number: int, **tunnel: Any) -> Member:
    return Member(
        name=name,
        addresses=(f"10.99.0.{number}", f"fd99::{number}"),
        paths={"backup": (f"fd88::{number}",)},
        tunnels={"backup": Tunnel(**{"key": name.ljust(43, "A") + "="} | tunnel)},
    )


TOKYO, ANNA = member("tokyo", 2), member("anna", 3)


def settle_roster(other: Member, inherited: bool) -> tuple[tuple[Member, ...], list[str]]:
    """Add `other` to a fleet that has the node tokyo. Return the members, and the nodes that caused a warning.

    With `inherited`, `other` comes from the previous leader's member list. Otherwise the node announces itself.
    """
    rosters = Rosters("home", (), lambda _node: KEY)
    rosters.adopt((other, TOKYO) if inherited else (TOKYO,))
    if not inherited:
        rosters.on_card(other.name, seal_card(Card(v=1, fleet="home", member=other), KEY))
    warned = [node for node, _why in rosters.process_cards()]
    assert list(rosters.process_cards()) == []
    return rosters.members, warned


pytestmark = pytest.mark.parametrize("inherited", [False, True], ids=["card", "orders"])


@pytest.mark.parametrize(
    "anna",
    [
        *(
            replace(ANNA, addresses=(text,))
            for text in ("fd99:0::2", "FD99::2", "::ffff:10.99.0.2", "fd99::2%lo", "10.99.0.02", "", "::", "224.0.0.1")
        ),
        replace(ANNA, addresses=tuple(f"fd99::1:{number}" for number in range(2000))),
        *(replace(ANNA, paths={"backup": (text,)}) for text in ("fd88::0002", "fd99:0::2", "10.88.0.0/24")),
        *(member("anna", 3, key=key) for key in ("tokyo".ljust(42, "A") + "B=", "", "é" * 43 + "=", "A" * 44)),
    ],
)
def test_member_with_malformed_or_duplicate_address_or_key_is_refused(anna: Member, inherited: bool) -> None:
    assert settle_roster(anna, inherited) == ((TOKYO,), ["anna"])


@pytest.mark.parametrize(
    "endpoint",
    [
        *(f"192.0.2.10{port}" for port in ("", ":", ":0", ":65536", ":-1", ":²", ":1\n")),
        *(f"{host}:51820" for host in ("", "2001:db8::1", "[a.example]", "[fe80::1%lo]", "a..example", "a" * 64)),
        *(f"{host}:51820" for host in ("a\0b", "a b", "127.0.0.1", "localhost", "0x7f000001", "192.0.2.256")),
    ],
)
def test_malformed_endpoint_is_left_out_of_the_roster(endpoint: str, inherited: bool) -> None:
    assert settle_roster(member("anna", 3, endpoint=endpoint, relay=True), inherited) == ((ANNA, TOKYO), ["anna"])


def test_malformed_lan_address_is_left_out_of_the_roster(inherited: bool) -> None:
    members, _ = settle_roster(member("anna", 3, lan=("eth0", "192.168.1.5")), inherited)
    assert members[0].tunnels["backup"].lan == ("192.168.1.5",)


@pytest.mark.parametrize("endpoint", ["192.0.2.10:1", "[2001:db8::1]:65535", "Zürich.example.:51820", "pi_1:51820"])
def test_valid_member_enters_the_roster_unchanged(endpoint: str, inherited: bool) -> None:
    anna = member("anna", 3, endpoint=endpoint, relay=True, port=51820, lan=("192.168.1.5",))
    assert settle_roster(anna, inherited) == ((anna, TOKYO), [])
