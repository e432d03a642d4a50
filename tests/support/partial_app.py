"""The web application for tests that run only some parts of a controller."""

from __future__ import annotations

from typing import Any

from litestar import Litestar

from vagus_controller.api import app
from vagus_controller.models.records import Refused
from vagus_controller.models.shared_lines import CreatedLineView, SharedEnrolment, SharedLineView
from vagus_controller.models.views import Enrolment, JoiningView, LineView


class DisabledEnrolment:
    """Refuses all requests to add or remove nodes."""

    def joining(self) -> JoiningView:
        return JoiningView(possible=False)

    def add(
        self, name: str, site: str, endpoint: str, *, again: bool, who: str, monitored: bool | None = None
    ) -> LineView:
        raise Refused("adding nodes is not enabled on this controller")

    def set_failover(self, name: str, *, enabled: bool, who: str) -> LineView:
        raise KeyError(name)

    def remove(self, name: str, *, who: str) -> None:
        raise KeyError(name)


class _NoSharedLines:
    def lines(self) -> tuple[SharedLineView, ...]:
        return ()

    def create(self, count: int, lifetime_s: float, site: str, *, who: str) -> CreatedLineView:
        raise Refused("adding nodes is not enabled on this controller")

    def revoke(self, line_id: str, *, who: str) -> None:
        raise KeyError(line_id)


def create_app(
    *arguments: Any, enrolment: Enrolment | None = None, shared_lines: SharedEnrolment | None = None, **options: Any
) -> Litestar:
    return app.create_app(
        *arguments, enrolment=enrolment or DisabledEnrolment(), shared_lines=shared_lines or _NoSharedLines(), **options
    )
