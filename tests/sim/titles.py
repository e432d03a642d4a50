"""Checks that a title names one thing, and that a closed incident does not claim the present."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from vagus_controller.core.incidents.absences import is_absence
from vagus_controller.models.records import IncidentView

# The most words for a cause and its place. A name, a pair, a list of names or a duration counts as one word.
_MAX_WORDS: Final = 13
_QUORUM: Final = (
    r"etcd ((has )?lost quorum|refuse. writes)|etcd quorum [\w ]+? at risk|etcd's majority \w+ out of sight"
    r"|etcd's state \w+ unknown"
)
_CUT_OFF: Final = r"\d+ pairs? \w+ cut off"
_MAY_JOIN: Final = re.compile(rf"^({_QUORUM}), (and )?|, (and )?({_QUORUM}|{_CUT_OFF})|, \d+ times in .*")
_NAMES: Final = re.compile(r" ↔ \S*\w|(?<=\d)(, | and )\S*\d\b( more)?|the home of |the (?=overlay|backup)| (h|min)\b")
_SECOND_CLAUSE: Final = re.compile(r", (and|so|although|but(?! (is )?not)) |; | because |\(now ")
PRESENT: Final = re.compile(
    r"\b(is|are|has|have(?! been)|does|cannot|must|will|keeps?|(?<!would )loses?|goes|gets?|expires"
    r"|needs|slows|stalls|answers|stays|runs|drops|blocks|reorders)\b"
)


def title_faults(view: IncidentView) -> Iterator[str]:
    """Yield what is wrong with the incident's title and summary."""
    if view.state == "open" and not view.recurring and all(each.over for each in view.troubles):
        # The title says how the incident has ended.
        return
    cause = _MAY_JOIN.sub("", view.title)
    if _SECOND_CLAUSE.search(cause) or len(_NAMES.sub("", cause).split()) > _MAX_WORDS:
        yield f"the title of incident {view.id} names more than a cause and its place: '{view.title}'"
    if view.state != "open" and PRESENT.search(view.title):
        yield f"the title of the closed incident {view.id} claims the present: '{view.title}'"
    # The controller's absence has a story of its own, which is written afterwards.
    if view.state != "open" and not is_absence(view) and PRESENT.search(view.why):
        yield f"the summary of the closed incident {view.id} claims the present: '{view.why}'"
