"""An API client that records which routes and fields it has used with success."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import httpx2

from contract.controller_process import TOKEN, ControllerProcess
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until

_PREFIX = "/api/v1"


class ApiRecorder:
    def __init__(self, controller: ControllerProcess) -> None:
        self.url = f"http://127.0.0.1:{controller.port}"
        self._used: list[tuple[str, str, set[str]]] = []

    def get(self, path: str) -> Any:
        return self.send("GET", path)

    def send(self, method: str, path: str, headers: dict[str, str] | None = None, /, **body: Any) -> Any:
        """Send a request and return its result. Repeat it while the fleet is not ready for the command."""
        headers = headers or {"Authorization": f"Bearer {TOKEN}"}
        responses = []

        def is_answered() -> bool:
            url = self.url + _PREFIX + path
            responses.append(httpx2.request(method, url, json=body or None, headers=headers, timeout=DEFAULT_TIMEOUT_S))
            return responses[-1].status_code != httpx2.codes.CONFLICT

        until(is_answered, lambda: f"{method} {path}: {responses[-1].text}", every_s=0.1)
        response = responses[-1]
        assert response.is_success, f"{method} {path}: {response.text}"
        self._used.append((method, response.url.path, {*body, *response.url.params}))
        return response.json() if response.content else None

    def unused(self) -> list[str]:
        """Return the changing routes of the OpenAPI document, and their fields, that no request has used."""
        document, unused = self.get("/openapi.json"), []
        for template, operations in document["paths"].items():
            pattern = re.sub(r"\{\w+\}", "[^/]+", template)
            for method in sorted({name.upper() for name in operations} - {"GET"}):
                uses = [fields for verb, path, fields in self._used if verb == method and re.fullmatch(pattern, path)]
                missing = set(_field_names(operations[method.lower()], document)).difference(*uses)
                if missing or not uses:
                    unused.append(f"{method} {template.removeprefix(_PREFIX)} {', '.join(sorted(missing))}".strip())
        return unused


def _field_names(operation: dict[str, Any], document: dict[str, Any]) -> Iterator[str]:
    yield from (parameter["name"] for parameter in operation.get("parameters", ()) if parameter["in"] == "query")
    for content in operation.get("requestBody", {}).get("content", {}).values():
        schema = content["schema"]
        if "$ref" in schema:
            schema = document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
        yield from schema["properties"]
