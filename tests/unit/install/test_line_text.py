"""Tests the summary with which a join line ends."""

from __future__ import annotations

import pytest

from vagus_install import line_text


@pytest.mark.parametrize(
    ("was_monitored", "is_monitored", "advice"),
    [
        (None, True, "To undo this: `sudo vagusctl nodes remove pi`"),
        (True, False, "To undo this: `sudo vagusctl nodes failover off pi`"),
        (False, True, "To undo this: `sudo vagusctl nodes failover on pi`"),
        (False, False, "To remove it: `sudo vagusctl nodes remove pi`"),
    ],
)
def test_advice_undoes_only_what_the_line_did(was_monitored: bool | None, is_monitored: bool, advice: str) -> None:
    parameters = {"node": "pi", "fleet": "home", "keep": True, "monitor_only": is_monitored}
    state = {"others": 0, "peers": 0, "problems": []}
    *_, last = line_text.summary(parameters, ["100.64.0.2"], state, was_monitored=was_monitored)
    assert last.startswith(advice)


@pytest.mark.parametrize("monitor_only", [False, True])
def test_changes_include_the_copy_of_etcds_certificate(monitor_only: bool) -> None:
    assert "copy of any etcd" in " ".join(line_text.node_changes("pi", monitor_only=monitor_only, keep=True))
