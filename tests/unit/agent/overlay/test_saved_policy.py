"""Tests the file that keeps the access rules across a reboot."""

from __future__ import annotations

import pytest

from support.access_samples import VPS, filter_rule, policy
from vagus_agent.overlay.saved_policy import PolicyFile
from vagus_runtime import durable

RULES = policy(filter_rule([VPS[4]], first=22), routes=("192.168.1.0/24",), shields_up=True)


def test_saved_rules_load_unchanged(tmp_path):
    assert PolicyFile(str(tmp_path)).load() is None
    PolicyFile(str(tmp_path)).save(RULES)
    assert PolicyFile(str(tmp_path)).load() == RULES


@pytest.mark.parametrize(
    ("old", "new"),
    [('"v":1', '"v":2'), ("100.64.0.1/32", "vps"), ("100.64.0.2", "pi"), ("22,22", "22,70000"), ("}}", "")],
)
def test_damaged_or_newer_file_counts_as_missing(tmp_path, caplog, old, new):
    file = PolicyFile(str(tmp_path))
    file.save(RULES)
    file.path.write_text(file.path.read_text().replace(old, new))
    assert file.load() is None
    assert str(file.path) in caplog.text


def test_old_rules_are_deleted_if_new_ones_cannot_be_written(tmp_path):
    file = PolicyFile(str(tmp_path))
    file.save(policy(filter_rule()))
    durable.partial_path(file.path).mkdir()
    with pytest.raises(IsADirectoryError):
        file.save(RULES)
    assert file.load() is None
