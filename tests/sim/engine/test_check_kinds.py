"""Tests the kinds and options of checks that not every agent may run, up to the delivered notification."""

from __future__ import annotations

from msgspec.structs import replace

from sim.engine.check_harness import CheckFleet, about_checks, failing, passing, results
from vagus_controller.core.checks.status import CheckState
from vagus_protocol.checks import with_text
from vagus_protocol.messages import CheckFailure, CheckOrder

PLAIN = CheckOrder(name="NAS", target="https://192.168.1.20/", accept_self_signed=True)
TEXT = replace(PLAIN, target=with_text(PLAIN.target, "Sign in"))
PINNED = replace(PLAIN, name="Mum's NAS", certificate="a" * 64)


def test_check_without_the_nodes_consent_is_a_blind_spot_and_not_down() -> None:
    fleet = CheckFleet(TEXT)
    [alert] = about_checks(fleet.live(900, results(failing(TEXT, CheckFailure.NOT_ALLOWED))))
    assert fleet.states == [CheckState.NOT_ALLOWED]
    assert "does not run its checks" in alert.title


def test_changed_certificate_asks_the_owner() -> None:
    fleet = CheckFleet(PINNED)
    [alert] = about_checks(fleet.live(300, results(failing(PINNED, CheckFailure.CHANGED_CERTIFICATE))))
    assert "certificate of Mum's NAS has changed" in alert.title
    assert """sudo vagusctl checks change 'Mum'"'"'s NAS' --self-signed""" in alert.text
    assert "form" not in alert.text, "a check from controller.toml has no form"
    fleet.set(accepted := replace(PINNED, certificate="b" * 64))
    fleet.live(300, results(passing(accepted)))
    assert fleet.states == [CheckState.UP]


def test_shared_message_does_not_call_a_changed_certificate_an_outage() -> None:
    wiki = CheckOrder(name="Wiki", target="http://192.168.1.30:80")
    fleet = CheckFleet(PINNED, wiki)
    changed = failing(PINNED, CheckFailure.CHANGED_CERTIFICATE)
    [alert] = about_checks(fleet.live(300, results(changed, failing(wiki))))
    assert alert.title.endswith("the certificate of Mum's NAS has changed, and 1 more fault (Wiki)")
    assert "Wiki is down" in alert.text
