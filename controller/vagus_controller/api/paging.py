"""Splits the API's lists into pages. A Link header (RFC 8288) points to the next page.

The query parameter `limit` sets the page size. History is listed newest first, and `before` selects the entries older
than a given ID. Items with names are sorted by name, and `after` selects the items that follow a given name. The
timeline is paged by time, with `until`.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from typing import Annotated, Final, Protocol, TypeVar
from urllib.parse import urlencode

from litestar.datastructures import ResponseHeader
from litestar.di import NamedDependency, Provide
from litestar.params import QueryParameter
from litestar.response import Response

from vagus_controller.api.auth import ApiRequest
from vagus_controller.history.timeline import TimelinePage
from vagus_controller.models.views import HistoryQuery, TimelineEntry

Limit = Annotated[int, QueryParameter(ge=1, le=1000, description="Maximum number of results, newest first.")]
Before = Annotated[int | None, QueryParameter(ge=0, le=2**53, description="For paging: only ids below this one.")]
OptionalLimit = Annotated[
    int | None, QueryParameter(ge=1, le=1000, description="Maximum number of results (default: all).")
]
After = Annotated[str | None, QueryParameter(max_length=200, description="For paging: only names after this one.")]
Subject = Annotated[
    str | None, QueryParameter(max_length=200, description="A node with its pairs, or a pair with its paths.")
]
Text = Annotated[str | None, QueryParameter(max_length=200, description="Only entries that mention this, in any case.")]
Since = Annotated[float | None, QueryParameter(ge=0, description="Earliest time, as a Unix timestamp in seconds.")]
Until = Annotated[float | None, QueryParameter(ge=0, description="Only entries before this Unix timestamp in seconds.")]


def _history_filter(
    limit: Limit = 100,
    before: Before = None,
    subject: Subject = None,
    since: Since = None,
    until: Until = None,
    text: Text = None,
) -> HistoryQuery:
    return HistoryQuery(limit, before, subject, since, until, text=text)


# A history route gets its filters by declaring `wanted: HistoryFilterParam` and `dependencies=FILTER_DEPENDENCIES`.
HistoryFilterParam = NamedDependency[HistoryQuery]
FILTER_DEPENDENCIES: Final = {"wanted": Provide(_history_filter, sync_to_thread=False)}
LINK_HEADER: Final = ResponseHeader(
    name="Link",
    description='rel="next": the next page, if there may be more results',
    required=False,
    documentation_only=True,
)


class HasId(Protocol):
    @property
    def id(self) -> int: ...


E = TypeVar("E", bound=HasId)


def paginate_history(request: ApiRequest, entries: list[E], limit: int) -> Response[list[E]]:
    """Return `entries` (newest first) as a response, with a link to the next page if `limit` was reached."""
    return Response(entries, headers=_next_link(request, "before", entries[-1].id) if len(entries) >= limit else {})


def paginate_timeline(request: ApiRequest, page: TimelinePage) -> Response[list[TimelineEntry]]:
    has_next = page.has_more and page.entries
    return Response(page.entries, headers=_next_link(request, "until", page.entries[-1].at) if has_next else {})


def page_of_names(
    request: ApiRequest, names: Sequence[str], limit: int | None, after: str | None
) -> tuple[Sequence[str], dict[str, str]]:
    """Return one page of the sorted `names`, and the headers of its response."""
    start = bisect_right(names, after) if after is not None else 0
    end = len(names) if limit is None else start + limit
    page = names[start:end]
    return page, _next_link(request, "after", page[-1]) if page and end < len(names) else {}


def _next_link(request: ApiRequest, key: str, value: float | str) -> dict[str, str]:
    """Return a Link header that repeats the current request with the paging parameter `key` set to `value`."""
    query = [(name, param) for name, param in request.query_params.items() if name != key]
    return {"Link": f'<{request.url.path}?{urlencode([*query, (key, value)])}>; rel="next"'}
