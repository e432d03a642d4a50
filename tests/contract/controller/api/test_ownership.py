"""Tests what each caller may do with other people's sessions and tokens, and which routes need no caller.

test_permissions.py tests every route of the API against every role.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import count, product

import httpx2
import pytest

from contract.api_harness import TOKEN, ApiServer
from support.accounts_under_test import PASSWORD, VIEWER, VIEWER_PASSWORD
from vagus_controller.accounts.model import Role
from vagus_controller.config import OidcConfig, PublicStatusConfig
from vagus_lab.polling import DEFAULT_TIMEOUT_S

Headers = dict[str, str]
# The role, name and password of each person. One without a password comes from the OpenID provider.
PEOPLE: dict[str, tuple[Role, str, str]] = {
    "operator": ("operator", "operator", PASSWORD),
    "viewer": ("viewer", VIEWER, VIEWER_PASSWORD),
    "second viewer": ("viewer", "ines", PASSWORD),
    "viewer's namesake": ("viewer", VIEWER, ""),
    "operator's namesake": ("viewer", "operator", ""),
}
FILE_TOKEN = {"Authorization": f"Bearer {TOKEN}"}
PUBLIC_ROUTES = {
    *("GET /healthz", "GET /status", "GET /static/1/1"),
    *("GET /login", "POST /login", "POST /logout", "GET /login/oidc", "GET /login/oidc/callback"),
    "GET /login/root",
}
# The token in the path is the only credential of these routes.
PUSH_ROUTES = {f"{method} /push/{path}" for method in ("GET", "POST", "PUT") for path in ("1", "1/1")}
PUBLIC_ROUTES |= PUSH_ROUTES


class Site:
    def __init__(self, server: ApiServer, client: httpx2.Client) -> None:
        self._server, self._client, self._numbers = server, client, count()

    def send(self, caller: Headers, route: str, **body: object) -> httpx2.Response:
        method, path = route.split()
        url = path if path.startswith("/") else f"/api/v1/{path}"
        self._client.cookies.clear()
        return self._client.request(method, url, headers=caller, json=body or None)

    def routes(self) -> set[str]:
        """Return all routes, including those that the OpenAPI document leaves out."""
        return {
            f"{method} {re.sub(r'{.*?}', '1', route.path)}"
            for route in self._server._app.routes
            for method in route.methods - {"OPTIONS"}
        }

    def sign_in(self, person: str) -> Headers:
        role, name, password = PEOPLE[person]
        if password:
            self._client.cookies.clear()
            secret = self._client.post("/login", data={"user": name, "password": password}).cookies["vagus_session"]
        else:
            secret = self._server.access.sign_in_oidc(name, role, "127.0.0.1").session
        return {"Cookie": f"vagus_session={secret}", "X-Vagus-Request": "page"}

    def new_token(self, owner: Headers, role: Role = "viewer") -> tuple[str, Headers]:
        created = (
            self.send(owner, "POST tokens", name=f"token {next(self._numbers)}", role=role).raise_for_status().json()
        )
        return created["token"]["id"], {"Authorization": f"Bearer {created['secret']}"}

    def new_session(self, person: str) -> tuple[str, Headers]:
        browser = self.sign_in(person)
        return next(each["id"] for each in self.send(browser, "GET sessions").json() if each["is_current"]), browser

    def role_of(self, caller: Headers) -> str | None:
        return self.send(caller, "GET me").json().get("role")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    database = tmp_path_factory.mktemp("site") / "vagus.db"
    # No test contacts the provider.
    oidc = OidcConfig(issuer="https://127.0.0.1:1", client_id="vagus", viewers=("*",))
    settings = {"url": "https://vagus.example.org", "oidc": oidc, "public_status": PublicStatusConfig(title="Home")}
    with (
        ApiServer(database, **settings) as server,
        httpx2.Client(base_url=server.url, headers={"Connection": "close"}, timeout=DEFAULT_TIMEOUT_S) as client,
    ):
        site = Site(server, client)
        site.send(FILE_TOKEN, "POST users", name="ines", role="viewer", password=PASSWORD).raise_for_status()
        yield site


@pytest.mark.parametrize("kind", ["sessions", "tokens"])
def test_only_the_owner_and_operators_can_see_and_revoke(site: Site, kind: str) -> None:
    browsers = {person: site.sign_in(person) for person in PEOPLE}
    # Each caller's person, whether it has the operator role, and whether it may change accounts.
    callers = [("file", FILE_TOKEN, True, True)]
    for person, browser in browsers.items():
        callers.append((person, browser, person == "operator", True))
        callers.append((person, site.new_token(browser)[1], False, False))
    callers.append(("operator", site.new_token(browsers["operator"], "operator")[1], True, False))

    existing: dict[str, tuple[str, Headers]] = {}
    for owner, (person, caller, is_operator, manages) in product(PEOPLE, callers):
        if owner not in existing:
            existing[owner] = site.new_session(owner) if kind == "sessions" else site.new_token(browsers[owner])
        key, holder = existing[owner]
        may_see = is_operator or (person == owner and manages)
        case = (owner, person, is_operator, manages)
        assert (key in site.send(caller, f"GET {kind}").text) == may_see, case
        status = site.send(caller, f"DELETE {kind}/{key}").status_code
        assert status == (403 if not manages else 204 if may_see else 404), case
        assert (site.role_of(holder) is None) == (status == 204), case
        if status == 204:
            del existing[owner]


def test_sessions_and_tokens_never_have_more_rights_than_their_user(site: Site) -> None:
    browser = site.sign_in("second viewer")
    assert site.send(browser, "POST tokens", name="more", role="operator").is_client_error
    site.send(FILE_TOKEN, "PUT users/ines", role="operator").raise_for_status()
    _, token = site.new_token(browser, "operator")
    assert site.role_of(token) == site.role_of(browser) == "operator"
    site.send(FILE_TOKEN, "PUT users/ines", role="viewer").raise_for_status()
    assert site.role_of(token) == site.role_of(browser) == "viewer"

    site.send(FILE_TOKEN, "PUT users/ines", password=VIEWER_PASSWORD).raise_for_status()
    assert site.role_of(browser) is None
    # A new user with the same name inherits nothing.
    site.send(FILE_TOKEN, "DELETE users/ines").raise_for_status()
    site.send(FILE_TOKEN, "POST users", name="ines", role="viewer", password=PASSWORD).raise_for_status()
    assert (site.role_of(token), site.role_of(browser)) == (None, None)


def test_namesake_cannot_change_a_users_password(site: Site) -> None:
    reply = site.send(site.sign_in("operator's namesake"), "POST me/password", old=PASSWORD, new=VIEWER_PASSWORD)
    assert reply.status_code == 403


def test_all_but_the_public_routes_need_a_caller(site: Site) -> None:
    routes = site.routes()
    assert routes > PUBLIC_ROUTES
    strangers = ({}, {"Authorization": "Bearer wrong"}, {"Cookie": "vagus_session=wrong"})
    for route, stranger in product(routes - PUBLIC_ROUTES, strangers):
        reply = site.send(stranger, route)
        assert reply.status_code == 401 or reply.headers.get("location", "").startswith("/login"), (route, stranger)


def test_no_session_or_api_token_takes_the_place_of_a_push_token(site: Site) -> None:
    for route, caller in product(PUSH_ROUTES, ({}, FILE_TOKEN, site.sign_in("operator"))):
        assert site.send(caller, route).status_code == 404, (route, caller)


def test_another_site_cannot_use_a_session_to_change_anything(site: Site) -> None:
    browser = site.sign_in("operator")
    forged = (
        {"Cookie": browser["Cookie"]},
        browser | {"Sec-Fetch-Site": "cross-site"},
        browser | {"Origin": "http://other.example.org"},
    )
    for route, headers in product(site.routes() - PUBLIC_ROUTES, forged):
        if not route.startswith(("GET ", "HEAD ")):
            assert site.send(headers, route).status_code == 403, (route, headers)
