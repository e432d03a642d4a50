"""Routes for the guide that leads through a new fleet's first steps, under /api/v1/guide."""

from __future__ import annotations

from litestar import delete, get
from litestar.handlers import HTTPRouteHandler

from vagus_controller.models.guide import GuideView
from vagus_controller.views.guide import Guide


def guide_routes(guide: Guide) -> tuple[HTTPRouteHandler, ...]:
    @get("/guide", sync_to_thread=False, summary="The first steps for a new fleet, and which of them are done")
    def show_guide() -> GuideView:
        return guide.view()

    @delete("/guide", sync_to_thread=False, summary="Hide the guide permanently")
    def hide_guide() -> None:
        guide.close()

    return (show_guide, hide_guide)
