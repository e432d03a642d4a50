"""The parts of a controller that label, move and replace nodes, around an engine that runs in virtual time."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path

from support.partial_app import DisabledEnrolment
from vagus_controller.core.engine import Engine
from vagus_controller.joining.boards import BoardWatch
from vagus_controller.joining.profile_editor import ProfileEditor
from vagus_controller.joining.profile_store import ProfileStore
from vagus_controller.models.views import AddedView, JoiningView, LineView
from vagus_controller.settings.store import SettingsStore


class ProfileParts(DisabledEnrolment):
    """Also serves as the enrolment, in which every node has joined with a join line."""

    def __init__(
        self,
        folder: Path,
        engine: Engine,
        settings: SettingsStore,
        now: Callable[[], float],
        move_checks: Callable[[str, str], Awaitable[None]] | None = None,
    ) -> None:
        self.engine, self._now = engine, now
        self.store = ProfileStore(folder, engine.set_profiles, now)
        self.store.read()
        engine.set_profiles(self.store.profiles)
        self.editor = ProfileEditor(engine, self.store, settings, self, now, move_checks)
        self.boards = BoardWatch(engine.fleet, self.store)

    def tick(self) -> None:
        self.boards.tick(self.engine.fleet.nodes.keys() - self.engine.removed, self._now())

    def joining(self) -> JoiningView:
        names = self.engine.fleet.nodes.keys() - self.engine.removed
        nodes = (
            AddedView(name=each, site="", addresses=(), joined_at=1, line_ends_in_s=None, who="") for each in names
        )
        return JoiningView(possible=True, nodes=tuple(nodes))

    def add(self, name: str, *_: object, **_options: object) -> LineView:
        return LineView(name=name, line=f"the line of {name}", ends_in_s=3600)

    def remove(self, name: str, *, who: str) -> None:
        self.engine.remove(name)
