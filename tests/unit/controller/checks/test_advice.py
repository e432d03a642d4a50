"""Tests the advice after a trial."""

from __future__ import annotations

import re

import pytest

from vagus_controller.core.checks.advice_text import advise
from vagus_protocol.checks import validate, with_text
from vagus_protocol.messages import CheckFailure, CheckHint, CheckOrder, Service

URL = "http://nas/"
# The reason of these failures already says what to do, or is the system's own error.
SELF_EXPLAINING = (CheckFailure.INVALID, CheckFailure.NOT_ALLOWED, CheckFailure.OTHER)


def advice(failure="", target=URL, *, expected=None, timeout_s=None, has_other_homes=False, **facts):
    order = CheckOrder(name="nas", target=target, status=expected, timeout_s=timeout_s)
    return advise(order, Service(name="nas", ok=not failure, failure=failure, **facts), has_other_homes=has_other_homes)


@pytest.mark.parametrize("target", [URL, "[fd00::1]:22"])
@pytest.mark.parametrize("failure", [each for each in CheckFailure if each not in SELF_EXPLAINING])
def test_each_failure_has_advice_whose_targets_are_valid(failure, target):
    found = advice(failure, target, status=418)
    assert found.text
    assert found.offer != "node"
    for suggested in re.findall(r"ping://\S+", found.text):
        assert validate(CheckOrder(name="nas", target=suggested)) is None


def test_another_node_is_suggested_only_for_silence_in_a_fleet_with_several_homes():
    offers = {each for each in CheckFailure if advice(each, has_other_homes=True).offer == "node"}
    assert offers == {CheckFailure.TIMEOUT, CheckFailure.NO_ROUTE}


@pytest.mark.parametrize(("status", "offer"), [(401, "status"), (403, "status"), (404, ""), (502, "")])
def test_advice_on_a_status_says_that_a_proxy_may_send_it(status, offer):
    found = advice(CheckFailure.STATUS, status=status)
    assert (found.offer, "proxy" in found.text) == (offer, True)


def test_refused_login_is_not_offered_as_the_expected_status():
    order = CheckOrder(name="nas", target=URL, login_id="1")
    found = advise(order, Service(name="nas", ok=False, failure=CheckFailure.STATUS, status=401), has_other_homes=False)
    assert (found.offer, "Correct the password" in found.text) == ("", True)


def test_slow_page_gets_more_time_while_there_is_any():
    offers = [advice(CheckFailure.TIMEOUT, hint=CheckHint.SLOW, timeout_s=each).offer for each in (None, 30.0)]
    assert offers == ["timeout", ""]


def test_passing_trial_warns_only_if_the_check_may_stay_up_without_the_service():
    for found in (advice(hint=CheckHint.OTHER_SERVER), advice(hint=CheckHint.DEFAULT_PAGE), advice(expected=401)):
        assert "stays up when the service dies" in found.text
    assert advice().text == advice(expected=204).text == advice(target=with_text(URL, "NAS"), expected=401).text == ""


def test_refused_port_may_be_a_udp_port():
    assert "UDP" in advice(CheckFailure.REFUSED, "nas:51820").text
    assert "UDP" not in advice(CheckFailure.REFUSED).text
