"""Shell completion for vagusctl, with names that are fetched from the controller.

If the controller does not answer quickly, no names are offered. Some shells evaluate a completion as shell code, so a
name is offered only if all its characters are safe.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Final, TypeVar

import typer
from msgspec import Struct

from vagus_controller.ctl.client import ApiClient, CtlError, decode

T = TypeVar("T")
Completion = tuple[str, str]

TIMEOUT_S: Final = 1.5
_SAFE_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._/-]*")
_UNSAFE_CHAR: Final = re.compile(r"[^A-Za-z0-9 ,./-]")


class _NodeSummary(Struct):
    name: str
    site: str


class _PathSummary(Struct):
    path: str


class _PairSummary(Struct):
    name: str
    paths: list[_PathSummary]


class _IncidentSummary(Struct):
    id: int
    title: str


class _PauseSummary(Struct):
    id: int
    scope: str
    target: str
    reason: str


class _ChannelSummary(Struct):
    name: str
    service: str


class Completions:
    """The completion callbacks. `client` builds an API client from the command line typed so far."""

    def __init__(self, client: Callable[[typer.Context], ApiClient]) -> None:
        self._client = client

    def nodes(self, context: typer.Context, incomplete: str) -> list[Completion]:
        return _matching(incomplete, ((node.name, node.site) for node in self._fetch(context, "/nodes", _NodeSummary)))

    def sites(self, context: typer.Context, incomplete: str) -> list[Completion]:
        return _matching(incomplete, ((node.site, "") for node in self._fetch(context, "/nodes", _NodeSummary)))

    def pairs(self, context: typer.Context, incomplete: str) -> list[Completion]:
        return _matching(incomplete, ((pair.name, "") for pair in self._fetch(context, "/links", _PairSummary)))

    def paths(self, context: typer.Context, incomplete: str) -> list[Completion]:
        """Complete path names. If the command line already names pairs, offer only the paths of these pairs."""
        pairs = self._fetch(context, "/links", _PairSummary)
        named = set(context.params.get("pairs") or ())
        chosen = [pair for pair in pairs if pair.name in named] or pairs
        return _matching(incomplete, ((path.path, "") for pair in chosen for path in pair.paths))

    def subjects(self, context: typer.Context, incomplete: str) -> list[Completion]:
        """Complete node and pair names, or link names once the text contains a "/"."""
        pairs = self._fetch(context, "/links", _PairSummary)
        if "/" in incomplete:
            return _matching(incomplete, ((f"{entry.name}/{path.path}", "") for entry in pairs for path in entry.paths))
        nodes = self._fetch(context, "/nodes", _NodeSummary)
        return _matching(
            incomplete, [*((entry.name, entry.site) for entry in nodes), *((entry.name, "") for entry in pairs)]
        )

    def why_subjects(self, context: typer.Context, incomplete: str) -> list[Completion]:
        """Complete the subjects that `vagusctl why` can explain."""
        return self.subjects(context, incomplete) + _matching(incomplete, (("quorum", ""), ("fleet", "")))

    def incidents(self, context: typer.Context, incomplete: str) -> list[Completion]:
        entries = self._fetch(context, "/incidents", _IncidentSummary)
        return _matching(incomplete, ((str(incident.id), incident.title) for incident in entries))

    def pauses(self, context: typer.Context, incomplete: str) -> list[Completion]:
        entries = self._fetch(context, "/pauses", _PauseSummary)
        return _matching(
            incomplete, ((str(pause.id), f"{pause.scope} {pause.target} {pause.reason}") for pause in entries)
        )

    def channels(self, context: typer.Context, incomplete: str) -> list[Completion]:
        entries = self._fetch(context, "/notifications", _ChannelSummary)
        return _matching(incomplete, ((channel.name, channel.service) for channel in entries))

    def _fetch(self, context: typer.Context, path: str, kind: type[T]) -> list[T]:
        try:
            return decode(self._client(context).request("GET", path), list[kind])  # type: ignore[valid-type]
        except CtlError:
            return []


def _matching(incomplete: str, entries: Iterable[Completion]) -> list[Completion]:
    """Return the names that start with `incomplete` and are safe in a shell, each with a sanitised description."""
    matches = {
        name: description for name, description in entries if name.startswith(incomplete) and _SAFE_NAME.fullmatch(name)
    }
    return [(name, _UNSAFE_CHAR.sub(" ", description)) for name, description in matches.items()]
