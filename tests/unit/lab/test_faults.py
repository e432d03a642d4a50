"""Tests the names of the faults that the demo's prompt accepts."""

from unittest.mock import Mock

from vagus_lab.harness.faults import ALIASES, FAULTS, ROUTER_FAULTS, inject_fault


def test_every_alias_names_an_existing_fault():
    assert set(ALIASES.values()) <= {*FAULTS, *ROUTER_FAULTS}


def test_fault_name_of_an_earlier_release_still_works():
    lab = Mock()
    inject_fault(lab, "overlay-mend", "tokyo")
    lab.restore.assert_called_once_with("overlay", "tokyo")
