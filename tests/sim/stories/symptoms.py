"""Adds symptoms for which `LongStory` has no kind of fault to the reports of its nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from unittest.mock import patch

from msgspec.structs import replace

from sim.stories.long_story import LongStory
from vagus_lab.soak.schedule import TimedFault
from vagus_protocol.messages import Report

Symptom = Callable[[Report], Report]


@contextmanager
def showing(story: LongStory, text: str, symptom: Symptom, *nodes: str) -> Iterator[None]:
    """Let the nodes report the symptom during the block. An empty `text` leaves it out of the transcript."""
    if text:
        story.tell(text)
    change = TimedFault("", nodes, 0, 0)
    story.fleet._wake(change)
    with ExitStack() as stack:
        for agent in map(story.fleet.agents.__getitem__, nodes):
            stack.enter_context(patch.object(agent, "_next_report", partial(_with, symptom, agent._next_report)))
        yield
        story.fleet._wake(change)


def fields(**values: object) -> Symptom:
    return lambda report: replace(report, **values)


def system(**values: object) -> Symptom:
    return lambda report: replace(report, system=report.system and replace(report.system, **values))


def _with(symptom: Symptom, make_report: Callable[..., Report], *arguments: object) -> Report:
    return symptom(make_report(*arguments))
