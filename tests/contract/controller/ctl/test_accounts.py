"""Tests `vagusctl users` and `vagusctl tokens` against the real API."""

from __future__ import annotations

import json
import subprocess

import httpx2

from contract.api_harness import ApiServer
from contract.clients import CtlRunner, assert_ctl_error, ctl_environment
from contract.vagusctl import PROGRAM
from support import wording
from vagus_lab.polling import DEFAULT_TIMEOUT_S


def run_with_stdin(api_server: ApiServer, stdin: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    command, env = [PROGRAM, *arguments], ctl_environment(api_server.url)
    return subprocess.run(command, input=stdin, env=env, capture_output=True, text=True, timeout=60, check=False)


def test_a_user_is_added_promoted_and_removed(api_server: ApiServer, ctl: CtlRunner) -> None:
    added = run_with_stdin(api_server, "a long password\n", "users", "add", "ines", "--role", "viewer")
    assert (added.returncode, added.stderr) == (0, "")
    assert "viewer" in next(line for line in ctl("users", "list").stdout.splitlines() if line.startswith("ines"))
    assert "operator" in ctl("users", "set-role", "ines", "--role", "operator").stdout
    assert "10" in assert_ctl_error(run_with_stdin(api_server, "short\n", "users", "set-password", "ines"), 1)
    assert run_with_stdin(api_server, "another password\n", "users", "set-password", "ines").returncode == 0
    assert ctl("users", "remove", "ines").stdout == "ines removed\n"
    assert "ines" not in ctl("users", "list").stdout
    assert "no user 'ines'" in assert_ctl_error(ctl("users", "remove", "ines"), 1)


def test_a_token_works_until_it_is_revoked(api_server: ApiServer, ctl: CtlRunner) -> None:
    secret = ctl("tokens", "create", "grafana", "--expires", "90d").stdout.strip()
    headers = {"Authorization": f"Bearer {secret}"}
    assert httpx2.get(f"{api_server.url}/api/v1/fleet", headers=headers, timeout=DEFAULT_TIMEOUT_S).status_code == 200
    (token,) = json.loads(ctl("tokens", "list", "--json").stdout)
    assert (token["name"], token["role"]) == ("grafana", "viewer")
    assert secret not in ctl("tokens", "list").stdout
    # A leaked API token must not be able to create more tokens.
    assert wording.TOKEN_FORBIDDEN in assert_ctl_error(ctl("tokens", "create", "more", VAGUS_TOKEN=secret), 4)
    assert ctl("tokens", "revoke", token["id"]).stdout == f"token {token['id']} revoked\n"
    assert httpx2.get(f"{api_server.url}/api/v1/fleet", headers=headers, timeout=DEFAULT_TIMEOUT_S).status_code == 401
    assert "--expires: expected a duration such as" in assert_ctl_error(
        ctl("tokens", "create", "x", "--expires", "soon"), 2
    )
