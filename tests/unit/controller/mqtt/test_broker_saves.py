"""Tests when the controller asks the broker to save."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from vagus_controller.mqtt.broker_saves import FILE_NAME, BrokerSaves
from vagus_protocol import topics

RETAINED = (
    *(topics.node("home", "pi", leaf) for leaf in ("presence", "desired", "observed")),
    topics.orders("home", "c"),
)


async def settle(saves: BrokerSaves, file: Path, *, expected: bool) -> bool:
    task = asyncio.ensure_future(saves.run())
    for _ in range(3000 if expected else 5):
        await asyncio.sleep(0.01)
        if exists := await asyncio.to_thread(file.exists):
            break
    assert not task.done()
    task.cancel()
    return exists


@pytest.mark.parametrize(
    "topic",
    [
        *RETAINED,
        topics.node("home", "pi", "report"),
        topics.node("home", "pi", "event"),
        topics.compressed("home", "pi"),
    ],
)
def test_only_a_retained_topic_causes_a_request(tmp_path: Path, topic: str) -> None:
    saves = BrokerSaves(tmp_path, delay_s=0.0)
    saves.on_message(topic)
    assert asyncio.run(settle(saves, tmp_path / FILE_NAME, expected=topic in RETAINED)) == (topic in RETAINED)


def test_directory_that_cannot_be_written_does_not_stop_the_controller(tmp_path: Path) -> None:
    saves = BrokerSaves(tmp_path / "missing", delay_s=0.0)
    saves.on_message(RETAINED[0])
    assert not asyncio.run(settle(saves, tmp_path / FILE_NAME, expected=False))
