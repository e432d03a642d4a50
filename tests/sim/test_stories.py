"""Compares each story with its committed transcript, and with a run in which the controller restarts."""

from __future__ import annotations

from difflib import unified_diff
from functools import cache

import pytest

from sim.stories import restarts
from sim.stories.catalog import names, play, stray_transcripts, transcript_file
from sim.stories.story import WRONG
from support import seed_share
from vagus_lab.offline.store import SimStore

plain_run = cache(play)


@pytest.mark.parametrize("name", names())
def test_owner_gets_what_the_transcript_shows(name: str) -> None:
    file = transcript_file(name)
    committed, played = file.read_text("utf-8") if file.exists() else "", plain_run(name).transcript
    assert WRONG not in played, played
    if played != committed:
        diff = "".join(unified_diff(committed.splitlines(True), played.splitlines(True), str(file), "now"))
        pytest.fail(f"{diff}\nIf the new text is right, run: scripts/update-stories {name}", pytrace=False)


@pytest.mark.sampled
@pytest.mark.parametrize("name", names())
def test_restart_changes_no_incident_and_no_notification(name: str) -> None:
    plain = plain_run(name)
    at_s = restarts.choose_moment(name, plain, seed_share.SEED)
    if found := restarts.differences(plain, restarts.replay(name, plain, at_s)):
        pytest.fail("\n".join((*found, f"Replay: {restarts.replay_command(name, at_s)}")), pytrace=False)


@pytest.mark.parametrize(
    ("part", "at_s", "expected"), [("evidence", 60.1, "delivery moved"), ("incidents", 200.1, "added: message began")]
)
def test_restart_check_finds_a_lost_part_of_the_saved_state(
    part: str, at_s: float, expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    story, load = "one_home/agent_is_stopped", SimStore.load_state
    plain = plain_run(story)
    monkeypatch.setattr(SimStore, "load_state", lambda store, key: None if key == part else load(store, key))
    found = restarts.differences(plain, restarts.replay(story, plain, at_s))
    assert any(line.startswith(expected) for line in found), found


def test_every_transcript_has_a_script() -> None:
    assert stray_transcripts() == []
