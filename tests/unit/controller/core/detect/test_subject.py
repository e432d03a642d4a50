"""Typed subjects keep the names that storage and the API have always used."""

import pytest

from vagus_controller.core.detect.subject import LinkId, NodeFault, key_name, parse_key_name


@pytest.mark.parametrize(
    ("key", "name"),
    [
        (("link", LinkId(("a-1", "b"), "backup")), "link:a-1--b/backup"),
        (("stuck", LinkId(("a", "b"))), "stuck:a--b"),
        (("machine", NodeFault("a", "missing-mount", "/mnt/a--b:c")), "machine:a/missing-mount:/mnt/a--b:c"),
        (("machine", NodeFault("a", "unresponsive-device")), "machine:a/unresponsive-device:"),
        # Before release 0.7, all faults of a machine were one problem.
        (("machine", NodeFault("a")), "machine:a"),
        (("liveness", "a"), "liveness:a"),
    ],
)
def test_key_is_stored_under_its_name_and_read_back(key, name):
    assert key_name(key) == name
    assert parse_key_name(name) == key
