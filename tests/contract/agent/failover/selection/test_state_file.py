"""Tests loading the agent's state file, including damaged files and files from other versions."""

from __future__ import annotations

from pathlib import Path

from support import wording
from vagus_agent.links.assigned.state import SavedTrial
from vagus_agent.links.assigned.state_file import SelectorState, StateFile


def test_saved_agent_state_is_loaded_unchanged(tmp_path: Path) -> None:
    file = StateFile(str(tmp_path / "new"))
    assert file.load() == (SelectorState(), "")
    state = SelectorState(
        epoch=3,
        generation=7,
        assignments={"b": "backup", "c": "overlay"},
        reflex={"d": "backup"},
        trials={
            "c": SavedTrial("backup", 3, 7, 10.0),
            "e": SavedTrial("backup", 3, 6, 2.5, running=False, state="reverted", reason="not confirmed within 2.5 s"),
        },
    )
    file.save(state)
    assert StateFile(str(tmp_path / "new")).load() == (state, "")


def test_state_file_that_lacks_the_list_of_unconfirmed_moves_can_be_loaded(tmp_path: Path) -> None:
    (tmp_path / "state.json").write_text('{"epoch":3,"generation":4,"assignments":{"b":"backup"},"reflex":{"c":"lte"}}')
    state, error = StateFile(str(tmp_path)).load()
    assert error == ""
    assert state == SelectorState(epoch=3, generation=4, assignments={"b": "backup"}, reflex={"c": "lte"})


def test_damaged_state_file_is_moved_aside_and_reported(tmp_path: Path) -> None:
    (tmp_path / "state.json").write_bytes(b'{"epoch":3,"trials":{"b":{"path"')
    state, error = StateFile(str(tmp_path)).load()
    assert state == SelectorState()
    assert "was damaged" in error
    assert (tmp_path / "state.damaged").exists()
    assert StateFile(str(tmp_path)).load() == (SelectorState(), "")


def test_agent_recovers_the_last_decision_number_from_a_state_file_in_a_newer_format(tmp_path: Path) -> None:
    """After a downgrade, the agent still rejects older decisions but accepts the latest one again."""
    newer = b'{"epoch":3,"generation":7,"author":"brain 1f","assignments":{"b":{"path":"backup"}},"moves":[]}'
    (tmp_path / "state.json").write_bytes(newer)
    state, error = StateFile(str(tmp_path)).load()
    assert state == SelectorState(epoch=3, generation=6, author="brain 1f")
    assert wording.NEWER_FORMAT in error
    assert (tmp_path / "state.damaged").read_bytes() == newer
