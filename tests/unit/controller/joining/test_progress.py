"""Tests what a join line waits for, and what it says about paths that are not proven."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

import wording
from browser import samples
from vagus_controller.joining.progress import JoinProgress, measure
from vagus_install import line
from vagus_protocol.messages import Member, Tunnel

REASON = "no test has been answered"


def progress(version: str, endpoint: str = "") -> JoinProgress:
    """Return the progress of tokyo, which is behind NAT, and whose backup to berlin is not proven."""
    pair = samples.pair("berlin", "tokyo", 0.1, 0.1)
    pair = replace(pair, paths=(pair.paths[0], replace(pair.paths[1], proven=False, unproven=REASON)))
    members = {
        name: Member(name=name, addresses=(), paths={}, tunnels={"backup": Tunnel(key="k", endpoint=address)})
        for name, address in (("berlin", endpoint), ("tokyo", ""))
    }
    return measure("tokyo", [pair], members, {"berlin": version}, {"berlin", "tokyo"})


def test_backup_to_a_node_of_0_2_behind_nat_is_impossible_and_names_the_upgrade() -> None:
    result = progress("0.2.0")
    assert (result.paths, result.proven, result.impossible) == (2, 1, 1)
    [problem] = result.problems
    assert "berlin runs 0.2.0" in problem
    assert "`sudo vagusctl nodes add berlin --again`" in problem


@pytest.mark.parametrize(("version", "endpoint"), [("0.2.0", "192.0.2.1:51820"), ("0.4.0+g1a2b3c4", ""), ("", "")])
def test_any_other_unproven_path_is_awaited_and_has_its_reason(version: str, endpoint: str) -> None:
    result = progress(version, endpoint)
    assert (result.proven, result.impossible) == (1, 0)
    assert result.problems == (f"The backup to berlin {wording.NOT_PROVEN}: {REASON}.",)


def test_line_waits_only_for_paths_that_can_work(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = [JoinProgress(), progress("0.3.0"), progress("0.2.0"), progress("0.3.0")]
    monkeypatch.setattr(line, "request", lambda _: json.dumps(answers.pop(0)._asdict()).encode())
    monkeypatch.setattr(line.time, "sleep", lambda _: None)
    assert line.wait_until_proven()["impossible"] == 1
    assert len(answers) == 1
