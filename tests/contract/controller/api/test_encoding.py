"""Tests that every route refuses a request that is not UTF-8. The routes come from the application itself."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import httpx2
import pytest

from contract.api_harness import TOKEN, ApiServer
from contract.clients import CtlRunner, ctl_environment
from contract.vagusctl import vagusctl
from vagus_controller.models.service_checks import PUSH_PATH
from vagus_lab.polling import DEFAULT_TIMEOUT_S

TEXT = '{"reason": "café"}'
BAD_BODIES = {
    **{name: TEXT.encode(name) for name in ("latin-1", "utf-8-sig", "utf-16", "utf-16-be", "utf-32")},
    "ASCII as UTF-16": "{}".encode("utf-16-le"),
    "lone surrogate": b'{"reason": "\xed\xa0\x80"}',
    "cut character": '{"reason": "☕'.encode()[:-1],
}
BAD_ESCAPES = ("%FF", "%ED%A0%80")
JSON, FORM = "application/json", "application/x-www-form-urlencoded"


def routes(server: ApiServer) -> Iterator[tuple[str, str]]:
    """Yield the method and the path template of each route, including those that the OpenAPI document omits.

    A push must count whatever bytes the job has printed, so its routes are left out.
    """
    for route in (each for each in server._app.routes if not each.path.startswith(PUSH_PATH)):
        yield from ((method, route.path) for method in sorted(route.methods - {"OPTIONS"}))


def with_parameters(template: str, text: str = "a") -> str:
    return re.sub(r"\{\w+:(\w+)\}", lambda match: "1" if match[1] == "int" else text, template)


def send(server: ApiServer, method: str, target: str, body: bytes = b"", media_type: str = JSON) -> tuple[int, str]:
    """Send a request unchanged. httpx2 would repair its URL."""
    with closing(HTTPConnection("127.0.0.1", server.port, timeout=DEFAULT_TIMEOUT_S)) as connection:
        connection.request(method, target, body, {"Authorization": f"Bearer {TOKEN}", "Content-Type": media_type})
        response = connection.getresponse()
        return response.status, response.read().decode()


def test_every_route_refuses_a_body_that_is_not_utf8(api_server: ApiServer) -> None:
    assert {("POST", "/login"), ("POST", "/api/v1/settings/restore")} <= set(routes(api_server))
    for method, template in routes(api_server):
        for name, body in BAD_BODIES.items() if method != "GET" else [("latin-1", BAD_BODIES["latin-1"])]:
            status, answer = send(api_server, method, with_parameters(template), body)
            assert (status, "UTF-8" in answer) == (400, True), (method, template, name, answer)
    assert api_server.operator.calls == []


def test_every_route_refuses_bad_percent_encoding(api_server: ApiServer) -> None:
    for method, template in routes(api_server):
        targets = {f"{with_parameters(template)}?subject={escape}" for escape in BAD_ESCAPES}
        targets |= {with_parameters(template, f"a{escape}") for escape in BAD_ESCAPES} - {with_parameters(template)}
        for target in targets:
            status, answer = send(api_server, method, target)
            assert (status, "the URL's" in answer) == (400, True), (method, target, answer)


def test_every_body_refuses_an_escaped_lone_surrogate(api_server: ApiServer, client: httpx2.Client) -> None:
    for template, operations in client.get("/api/v1/openapi.json").json()["paths"].items():
        for method in (method for method, operation in operations.items() if "requestBody" in operation):
            for body in (rb'{"reason": "\ud800"}', rb'{"name": "\udc00 "}', rb'{"\ud800x": 1}'):
                status, answer = send(api_server, method.upper(), re.sub(r"\{\w+\}", "1", template), body)
                assert status == 400, (method, template, body, answer)


@pytest.mark.parametrize("escape", ["%FF", "%ED%A0%80"])
def test_sign_in_form_that_is_not_utf8_is_refused(api_server: ApiServer, escape: str) -> None:
    status, answer = send(api_server, "POST", "/login", f"user=ann&password={escape}".encode(), FORM)
    assert (status, "UTF-8" in answer) == (400, True)


@pytest.mark.parametrize("charset", ["utf-16", "no-such-charset", "unicode_escape"])
def test_sign_in_form_that_claims_another_charset_is_refused(api_server: ApiServer, charset: str) -> None:
    part = 'Content-Disposition: form-data; name="{}"\r\nContent-Type: text/plain; charset={}\r\n\r\n\\ud800x\r\n'
    body = "".join(f"--b\r\n{part.format(name, charset)}" for name in ("user", "password")) + "--b--\r\n"
    assert send(api_server, "POST", "/login", body.encode(), "multipart/form-data; boundary=b")[0] == 400


def test_json_that_curl_labels_as_a_form_may_contain_percent_signs(api_server: ApiServer) -> None:
    body = '{"scope": "fleet", "for_s": 60, "reason": "100%ff ☕"}'.encode()
    assert send(api_server, "POST", "/api/v1/pauses", body, FORM)[0] == 201


@pytest.mark.parametrize("arguments", [("note", "12", "caf\udce9"), ("nodes", "remove", "caf\udce9")])
def test_vagusctl_refuses_an_argument_that_is_not_utf8(ctl: CtlRunner, arguments: tuple[str, ...]) -> None:
    result = ctl(*arguments)
    assert (result.returncode, "UTF-8" in result.stderr) == (2, True), result.stderr


@pytest.mark.parametrize(("encoding", "works"), [("utf-16", True), ("utf-8-sig", True), ("latin-1", False)])
def test_vagusctl_reads_or_refuses_a_token_file_in_another_encoding(
    api_server: ApiServer, tmp_path: Path, encoding: str, works: bool
) -> None:
    file = tmp_path / "other-token"
    file.touch(0o600)
    file.write_bytes((TOKEN if works else "café").encode(encoding))
    result = vagusctl("--token-file", str(file), "status", env=ctl_environment(api_server.url))
    assert (result.returncode == 0, "UTF-8" in result.stderr) == (works, not works), result.stderr
