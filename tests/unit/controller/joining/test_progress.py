"""Tests what a join line waits for, and what it says about paths that are not proven."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from browser import samples
from support import wording
from vagus_controller.joining.progress import JoinProgress, measure
from vagus_install import line
from vagus_protocol.messages import Member, Tunnel

REASON = "no test has been answered"


def progress() -> JoinProgress:
    """Return the progress of tokyo, which is behind NAT, and whose backup to berlin is not proven."""
    pair = samples.pair("berlin", "tokyo", 0.1, 0.1)
    pair = replace(pair, paths=(pair.paths[0], replace(pair.paths[1], proven=False, unproven=REASON)))
    members = {
        name: Member(name=name, addresses=(), paths={}, tunnels={"backup": Tunnel(key="k", endpoint=address)})
        for name, address in (("berlin", ""), ("tokyo", ""))
    }
    return measure("tokyo", [pair], members)


def test_unproven_path_is_awaited_and_has_its_reason() -> None:
    result = progress()
    assert (result.proven, result.impossible) == (1, 0)
    assert result.problems == (f"The backup to berlin {wording.NOT_PROVEN}: {REASON}.",)


def test_line_waits_only_for_paths_that_can_work(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = [JoinProgress(), progress(), progress()._replace(impossible=1), progress()]
    monkeypatch.setattr(line, "request", lambda _: json.dumps(answers.pop(0)._asdict()).encode())
    monkeypatch.setattr(line.time, "sleep", lambda _: None)
    assert line.wait_until_proven()["impossible"] == 1
    assert len(answers) == 1
