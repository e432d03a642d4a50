"""Adds the validation rules that msgspec enforces to the OpenAPI document.

The document that Litestar generates omits two things: that unknown fields are forbidden, and the minimum and maximum of
optional values.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any, Final, get_args, get_origin

import msgspec
from litestar import Litestar, Request, Router
from litestar.connection import ASGIConnection
from litestar.di import Provide
from litestar.handlers import BaseRouteHandler, HTTPRouteHandler
from litestar.openapi.plugins import JsonRenderPlugin
from litestar.response import Response

_BOUNDS: Final = {"ge": "minimum", "gt": "exclusiveMinimum", "le": "maximum", "lt": "exclusiveMaximum"}


class OpenApiRenderer(JsonRenderPlugin):
    """Serves the OpenAPI document at the configured path, and renders it only once."""

    def __init__(self) -> None:
        super().__init__(path="/")
        self._rendered = b""
        self._building = asyncio.Lock()

    def router(self, path: str) -> Router:
        """Return the document's router. Its guard builds the document in a thread, which takes a third of a second."""

        async def build_once(connection: ASGIConnection[Any, Any, Any, Any], _handler: BaseRouteHandler) -> None:
            async with self._building:
                self._rendered = self._rendered or await asyncio.to_thread(_build_document, connection.app)

        return Router(path, route_handlers=[], guards=[build_once], include_in_schema=False)

    def render(self, request: Request[Any, Any, Any], openapi_schema: dict[str, Any]) -> bytes:
        return self._rendered


def _build_document(app: Litestar) -> bytes:
    plugin: Any = app.plugins.get("OpenAPIPlugin")
    document = plugin.provide_openapi_schema()
    routes = [
        (method.lower(), route.path_format, handler)
        for route in app.routes
        for handler in getattr(route, "route_handlers", ())
        for method in handler.http_methods
        if route.path_format in document["paths"]
    ]
    return msgspec.json.encode(add_exact_schemas(document, routes))


def add_exact_schemas(document: dict[str, Any], routes: list[tuple[str, str, HTTPRouteHandler]]) -> dict[str, Any]:
    """Add exact schemas for request bodies, responses and parameters to the OpenAPI `document`.

    `routes` lists (method, path, handler) for each operation.
    """
    struct_types: list[Any] = []
    for method, path, handler in routes:
        operation = document["paths"][path].get(method)
        if operation is None:
            continue
        struct_types += _struct_types(handler)
        consumers: list[HTTPRouteHandler | Provide] = [handler, *handler.resolve_dependencies().values()]
        fields = {
            name: field for consumer in consumers for name, field in consumer.parsed_fn_signature.parameters.items()
        }
        for parameter in operation.get("parameters", []):
            if parameter["name"] in fields:
                _copy_bounds(parameter["schema"], fields[parameter["name"]].kwarg_definition)
    schemas = document["components"]["schemas"]
    _, exact = msgspec.json.schema_components(struct_types, ref_template="#/components/schemas/{name}")
    schemas.update({name: schema for name, schema in exact.items() if name in schemas})
    return document


def _struct_types(handler: HTTPRouteHandler) -> Iterator[Any]:
    """Yield the struct types, or lists of structs, that a handler accepts and returns."""
    signature = handler.parsed_fn_signature
    candidates = [
        signature.return_type.annotation,
        *(spec.data_container for spec in (handler.responses or {}).values()),
    ]
    if "data" in signature.parameters:
        candidates.append(signature.parameters["data"].annotation)
    for annotation in candidates:
        origin = get_origin(annotation)
        if isinstance(origin, type) and issubclass(origin, Response):
            (annotation,) = get_args(annotation)
        inner = get_args(annotation)[0] if get_origin(annotation) in (list, tuple) else annotation
        if isinstance(inner, type) and issubclass(inner, msgspec.Struct):
            yield annotation


def _copy_bounds(schema: dict[str, Any], definition: Any) -> None:
    """Copy a parameter's minimum and maximum from `definition` into `schema`.

    An optional parameter's schema has two alternatives, a number or null. The bounds go into the number's schema.
    """
    choices = [choice for choice in schema.get("oneOf", []) if choice != {"type": "null"}]
    target = choices[0] if len(choices) == 1 else schema
    for name, key in _BOUNDS.items():
        if getattr(definition, name, None) is not None:
            target[key] = getattr(definition, name)
