"""Compares each story with its committed transcript."""

from __future__ import annotations

from difflib import unified_diff

import pytest

from sim.stories.catalog import names, play, stray_transcripts, transcript_file


@pytest.mark.parametrize("name", names())
def test_owner_gets_what_the_transcript_shows(name: str) -> None:
    file = transcript_file(name)
    committed, played = file.read_text("utf-8") if file.exists() else "", play(name)
    if played != committed:
        diff = "".join(unified_diff(committed.splitlines(True), played.splitlines(True), str(file), "now"))
        pytest.fail(f"{diff}\nIf the new text is right, run: scripts/update-stories {name}", pytrace=False)


def test_every_transcript_has_a_script() -> None:
    assert stray_transcripts() == []
