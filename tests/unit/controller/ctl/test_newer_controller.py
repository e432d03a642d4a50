"""Tests that vagusctl reads the responses of a later release."""

import json

import msgspec

from browser import samples
from vagus_controller.ctl import client
from vagus_controller.models.records import Severity
from vagus_controller.models.views import FleetView


def test_fault_of_an_unknown_kind_is_kept_and_the_user_is_warned_once(capsys):
    client._warn_of_newer_controller.cache_clear()
    fleet = samples.rated(samples.troubled())
    assert client.decode(msgspec.json.encode(fleet), FleetView) == fleet
    assert not capsys.readouterr().err

    later = json.loads(msgspec.json.encode(fleet))
    later["faults"][0]["kind"] = later["pairs"][0]["summary"]["state"] = later["nodes"][0]["severity"] = "later"
    for _ in range(2):
        read = client.decode(json.dumps(later), FleetView)
    assert [fault.text for fault in read.faults] == [fault.text for fault in fleet.faults]
    assert (read.pairs[0].summary.state, read.nodes[0].severity) == ("unknown", Severity.UNKNOWN)
    assert capsys.readouterr().err.count("the controller is newer") == 1
