"""Converts every error into an RFC 9457 problem response, and declares those responses for OpenAPI."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from http import HTTPStatus
from typing import Any, Final

from litestar import Request, Response
from litestar.exceptions import HTTPException
from litestar.handlers import HTTPRouteHandler
from litestar.openapi.datastructures import ResponseSpec
from litestar.types import ExceptionHandlersMap

from vagus_controller.accounts.access import TooManyAttempts, WrongCredentials
from vagus_controller.accounts.passwords import HasherBusy
from vagus_controller.api.page import render_template
from vagus_controller.api.validation import describe_errors, wants_page
from vagus_controller.checks.editor import InvalidCheckError
from vagus_controller.models.records import Refused, View
from vagus_controller.models.service_checks import PUSH_PATH
from vagus_controller.storage.state_file import SaveError
from vagus_controller.storage.tables import UNSAVED

log = logging.getLogger("vagus.api")

MAX_BODY_BYTES: Final = 16 * 1024
_GENERIC_DETAILS: Final = {
    404: "nothing is served here; see /api/v1/openapi.json for the available routes",
    405: "method not allowed; see /api/v1/openapi.json for the supported methods",
}
# Prefixes of msgspec's error messages for invalid JSON.
_JSON_ERROR_PREFIXES: Final = ("JSON is malformed", "Input data was truncated")
_STATUS_DESCRIPTIONS: Final = {
    400: "Invalid request; `detail` names each invalid field",
    401: "No valid token or session",
    403: "Forbidden for viewers, API tokens or cross-site requests",
    404: "Not found; `detail` lists what exists",
    409: "Refused; `detail` says why, and what to do instead",
    413: "The body is too large",
    429: "Too many failed sign-ins; see Retry-After",
    500: "A bug",
    503: "Temporarily unavailable; `detail` says why",
}


class Problem(View, frozen=True, kw_only=True):
    """An RFC 9457 error; `detail` says what is wrong and what to do."""

    status: int
    title: str
    detail: str


_RESPONSES: Final = {
    status: ResponseSpec(
        data_container=Problem, description=words, media_type="application/problem+json", generate_examples=False
    )
    for status, words in _STATUS_DESCRIPTIONS.items()
}


def with_error_responses(*handlers: Iterable[HTTPRouteHandler]) -> list[HTTPRouteHandler]:
    """Return the handlers as one list, with the standard error responses added to their OpenAPI descriptions."""
    all_handlers = [handler for group in handlers for handler in group]
    for handler in all_handlers:
        handler.responses = {**_RESPONSES, **(handler.responses or {})}
    return all_handlers


def problem_response(status: int, detail: str, headers: dict[str, Any] | None = None) -> Response[Problem]:
    body = Problem(status=status, title=HTTPStatus(status).phrase, detail=detail)
    return Response(body, status_code=status, headers=headers, media_type="application/problem+json")


def _on_refused(_request: Request[Any, Any, Any], error: Refused) -> Response[Problem]:
    return problem_response(409, str(error))


def _on_invalid_check(_request: Request[Any, Any, Any], error: InvalidCheckError) -> Response[Problem]:
    return problem_response(400, str(error))


def _on_wrong_credentials(_request: Request[Any, Any, Any], _error: WrongCredentials) -> Response[Problem]:
    return problem_response(403, "wrong password")


def _on_too_many_attempts(_request: Request[Any, Any, Any], error: TooManyAttempts) -> Response[Problem]:
    return problem_response(429, str(error), {"Retry-After": str(error.wait_s)})


def _on_busy(_request: Request[Any, Any, Any], _error: HasherBusy) -> Response[Problem]:
    return problem_response(503, "too many password checks in progress: try again", {"Retry-After": "1"})


def _on_unsaved(_request: Request[Any, Any, Any], error: SaveError) -> Response[Problem]:
    return problem_response(503, str(error))


async def report_unsaved(response: Response[Any]) -> Response[Any]:
    """Answer with an error if the request's change has taken effect, but is not on disk."""
    if problem := UNSAVED.get():
        UNSAVED.set("")
        raise SaveError(f"the change applies, but a restart of the controller would undo it: {problem}")
    return response


def _on_deep_nesting(_request: Request[Any, Any, Any], _error: RecursionError) -> Response[Problem]:
    """Return status 400 for a `RecursionError`, because only a deeply nested JSON body can cause one here."""
    return problem_response(400, "body: nested too deeply")


def _on_http_error(request: Request[Any, Any, Any], error: HTTPException) -> Response[Any]:
    """Convert an `HTTPException`, raised by a route or by Litestar, into a problem response.

    If the request body was invalid, the exception's `extra` attribute lists the invalid fields.
    """
    if error.status_code == 404 and wants_page(request):
        return Response(render_template("lost"), status_code=404, media_type="text/html")
    if error.status_code >= 500 and error.__cause__ is not None:
        return _on_internal_error(request, error)
    field_errors = [entry for entry in error.extra if isinstance(entry, dict)] if isinstance(error.extra, list) else []
    detail = describe_errors(request, field_errors)
    if not detail:
        generic = error.detail == HTTPStatus(error.status_code).phrase
        if error.status_code == 413:
            return problem_response(
                413, f"the request body is limited to {_max_body_size(request)} bytes", error.headers
            )
        detail = _GENERIC_DETAILS.get(error.status_code, error.detail) if generic else error.detail
        if detail.startswith(_JSON_ERROR_PREFIXES):
            detail = f"the request body is not valid JSON: {detail}"
    return problem_response(error.status_code, detail, error.headers)


def _max_body_size(request: Request[Any, Any, Any]) -> object:
    return request.route_handler.resolve_request_max_body_size()


def _on_internal_error(request: Request[Any, Any, Any], error: Exception) -> Response[Problem]:
    # The path of a push has its token.
    path = PUSH_PATH if request.url.path.startswith(PUSH_PATH) else request.url.path
    log.error("%s %s: internal error", request.method, path, exc_info=error)
    return problem_response(500, "internal error; see the controller's log")


EXCEPTION_HANDLERS: Final[ExceptionHandlersMap] = {
    Refused: _on_refused,
    InvalidCheckError: _on_invalid_check,
    WrongCredentials: _on_wrong_credentials,
    TooManyAttempts: _on_too_many_attempts,
    HasherBusy: _on_busy,
    SaveError: _on_unsaved,
    RecursionError: _on_deep_nesting,
    HTTPException: _on_http_error,
    Exception: _on_internal_error,
}
