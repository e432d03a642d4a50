"""Tests which nodes get the login of a check."""

import pytest

from sim.engine.check_harness import CheckFleet, failing, results
from vagus_controller.core.checks.status import CheckOptions, CheckState
from vagus_controller.models.records import Refused
from vagus_controller.models.service_checks import CheckLogin
from vagus_protocol import check_login
from vagus_protocol.messages import CheckOrder

LOGIN = CheckLogin(id="one", server="http://192.168.1.20:80", headers=("X-Key: s3cret",))
ORDER = CheckOrder(name="NAS", target="http://192.168.1.20:80", login_id=LOGIN.id)


def with_login(level):
    fleet = CheckFleet(check_level=level)
    fleet.engine.checks.set({"a": [ORDER]}, {"NAS": CheckOptions("NAS", login=LOGIN)})
    return fleet


def test_only_the_checks_own_node_gets_the_login_even_while_it_fails():
    fleet = with_login(check_login.LOGIN_LEVEL)
    assert len(fleet.live(300, results(failing(ORDER)))) == 1
    [order], *others = (fleet.engine.checks.for_node(node).orders for node in "abc")
    assert others == [(), ()]
    assert check_login.decrypt(order.login, fleet.engine.keys.key("a"), order.login_id) == {"X-Key": "s3cret"}
    assert "s3cret" not in repr(order)


def test_agent_of_release_0_10_gets_no_order_that_it_would_run_without_the_login():
    fleet = with_login(1)
    assert (fleet.engine.checks.for_node("a").orders, fleet.states) == ((), [CheckState.TOO_OLD])
    with pytest.raises(Refused, match="too old"):
        fleet.engine.checks.start_trial("a", ORDER, fleet.now, LOGIN)
    [alert] = fleet.live(400)
    assert "NAS" in alert.text
