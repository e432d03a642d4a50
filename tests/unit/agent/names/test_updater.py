"""Tests which names vagus-names lists, and what the agent then reports for the forecast."""

from __future__ import annotations

import json

import pytest

from unit.agent.names.machine import BOTH, DOMAIN, FULL, USER_LINES, VPS, device

LAN_ADDRESS = "192.168.1.7"


@pytest.fixture
def listed(machine):
    assert machine.findings().keys() == {"names-unprotected", "tailscale-dns"}
    assert machine.names_of_vps() == BOTH
    assert machine.findings().keys() == {"tailscale-dns"}
    return machine


def test_only_the_fleet_is_listed_and_an_idle_run_writes_and_looks_up_nothing(listed):
    def versions():
        return [file.stat().st_ctime_ns for file in (listed.file, *listed.root.glob("*.json"))], len(listed.lookups)

    before = versions()
    listed.names_of_vps()
    assert versions() == before
    assert listed.file.read_bytes().startswith(USER_LINES)
    assert b"laptop" not in listed.file.read_bytes()


@pytest.mark.parametrize("status", [None, [], {"BackendState": "NoState"}, {"BackendState": "NeedsLogin"}])
def test_names_return_after_a_reboot_during_an_outage(listed, status):
    listed.status = status
    listed.search("lan")
    listed.file.write_bytes(USER_LINES.rstrip(b"\n"))
    assert listed.names_of_vps(routed=()) == BOTH


def test_names_file_keeps_the_format_that_the_previous_release_reads(listed):
    assert json.loads((listed.root / "names.json").read_text()) == {FULL: VPS, f"pi.{DOMAIN}": "100.64.0.2"}
    (listed.root / "resolver.json").unlink()
    assert listed.names_at_boot() == BOTH


@pytest.mark.parametrize("name", ["names.json", "resolver.json"])
@pytest.mark.parametrize("content", [b"", b"\0\0\xff", b"[]", b'{"a b": "c"}'])
def test_damaged_state_is_learned_again(listed, name, content):
    (listed.root / name).write_bytes(content)
    assert listed.names_of_vps() == BOTH


def test_rename_is_followed_without_an_agent(listed):
    listed.status["Peer"]["1"] = device(f"cloud.{DOMAIN}", VPS)
    assert listed.names_of_vps(routed=()) == [f"cloud.{DOMAIN}", "cloud"]


@pytest.mark.parametrize("name", ["deb.debian.org", f"a b.{DOMAIN}", f"x\n{VPS} y.{DOMAIN}", ""])
def test_name_that_is_not_a_plain_magicdns_name_is_left_out(listed, name):
    listed.status["Peer"]["1"] = device(name, VPS)
    assert listed.names_of_vps() == []


@pytest.mark.parametrize("where", ["node", "tailnet"])
def test_turning_magicdns_off_removes_all_names(listed, where):
    listed.prefs["CorpDNS"] = where != "node"
    listed.status["CurrentTailnet"]["MagicDNSEnabled"] = where != "tailnet"
    listed.names_of_vps()
    assert listed.file.read_bytes() == USER_LINES


@pytest.mark.parametrize("entry", [b"203.0.113.7 VPS\n", b"203.0.113.7 other vps.#mine"])
def test_entry_that_the_user_adds_later_wins(listed, entry):
    listed.file.write_bytes(listed.file.read_bytes() + entry)
    assert listed.names_of_vps() == [FULL]
    assert listed.file.read_bytes().endswith(entry)


def test_peer_that_is_not_listed_is_reported_only_after_the_updater_has_had_time(machine):
    assert machine.names_of_vps(routed=()) == []
    assert "names-unprotected" not in machine.findings()
    machine.now += 30
    assert "names-unprotected" in machine.findings()


def test_names_that_the_user_has_listed_need_no_warning(machine):
    machine.file.write_text(f"# {VPS} {FULL}\n")
    assert "names-unprotected" in machine.findings()
    machine.file.write_text(f"{VPS} {FULL} vps\n")
    assert "names-unprotected" not in machine.findings()


@pytest.mark.parametrize("peers", [None, {}, {"2": device(f"laptop.{DOMAIN}", "100.64.0.7")}])
@pytest.mark.parametrize("routed", [(VPS,), ()])
def test_names_stay_when_tailscaled_forgets_its_peers(listed, peers, routed):
    listed.status["Peer"] = peers
    assert listed.names_of_vps(routed) == BOTH
    assert listed.names_at_boot() == BOTH


@pytest.mark.parametrize(
    ("peer", "routed"),
    [
        (device(f"nas.{DOMAIN}", "100.64.0.8"), (VPS, "100.64.0.8")),
        (device(FULL, "100.64.0.8"), (VPS,)),
        (device(f"laptop.{DOMAIN}", "100.64.0.7"), ("100.64.0.8",)),
    ],
    ids=["left the tailnet alone", "another device has its name", "left the fleet"],
)
def test_name_of_a_peer_that_is_really_gone_is_removed(listed, peer, routed):
    listed.status["Peer"] = {"1": peer}
    assert listed.names_of_vps(routed) == []


@pytest.mark.parametrize("lan", [{}, {"vps.lan.": LAN_ADDRESS}])
def test_short_name_is_never_listed_if_the_lans_search_domain_comes_first(machine, lan):
    machine.lan = lan
    machine.search("lan", DOMAIN)
    assert machine.names_of_vps() == [FULL]
    # A name that the LAN answers does not depend on Tailscale.
    warning = machine.findings().get("names-unprotected")
    assert (warning and warning.networks) == (None if lan else ("vps",))
    machine.status = {"BackendState": "Stopped"}
    machine.search("lan")
    assert machine.names_of_vps() == [FULL]
    assert machine.names_at_boot() == [FULL]


def test_short_name_is_left_out_if_magicdns_was_never_seen_before_the_lans_domain(machine):
    machine.search("lan")
    assert machine.names_of_vps() == [FULL]
    assert "names-unprotected" in machine.findings()
    machine.search(DOMAIN, "lan")
    assert machine.names_of_vps() == BOTH


@pytest.mark.parametrize("record", ["vps.lan.", "vps."])
def test_short_name_that_the_lan_also_has_is_left_to_the_lan_while_tailscale_is_stopped(machine, record):
    machine.lan = {record: LAN_ADDRESS}
    assert machine.names_of_vps() == BOTH
    assert machine.findings()["tailscale-dns"].networks == ("vps",)
    machine.status = None
    assert machine.names_of_vps() == BOTH
    machine.search("lan")
    assert machine.names_of_vps() == [FULL]
    assert machine.names_at_boot() == [FULL]
    machine.search("lan")
    machine.lan = None
    assert machine.names_of_vps() == [FULL]
    machine.lan = {}
    assert machine.names_of_vps() == BOTH


@pytest.mark.parametrize("address", [VPS, "0.0.0.0", "127.0.53.53", "::"])
def test_answer_from_magicdns_or_a_filter_is_not_a_lan_address(listed, address):
    listed.lan, listed.status = {"vps.lan.": address}, None
    listed.search("lan")
    assert listed.names_of_vps() == BOTH
