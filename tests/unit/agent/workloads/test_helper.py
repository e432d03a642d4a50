"""Tests the root helper's decisions, and that it passes on nothing but names and states."""

from __future__ import annotations

import io
import json
import socket
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from vagus_agent.workloads import helper


def details(status, policy="always", *, retries=0, restarts=0, **state):
    return {
        "Name": "/web",
        "State": {"Status": status, "ExitCode": 137, "StartedAt": "2026-01-01T00:00:00Z", **state},
        "HostConfig": {"RestartPolicy": {"Name": policy, "MaximumRetryCount": retries}},
        "RestartCount": restarts,
        "Config": {"Env": ["KEY=secret"], "Labels": {"key": "secret"}, "Cmd": ["secret"]},
    }


@pytest.mark.parametrize(
    ("container", "shows_stops", "expected"),
    [
        (details("running", Health={"Status": "healthy"}), False, "running"),
        (details("running", Health={"Status": "unhealthy"}), False, "unhealthy"),
        (details("restarting"), False, "waiting"),
        (details("exited", Health={"Status": "unhealthy"}), False, "stopped"),
        (details("exited", "no", Error="no such file"), False, "stopped"),
        (details("created", Error="port is already allocated"), False, "dead"),
        (details("exited", "on-failure", retries=3, restarts=3), False, "dead"),
        (details("exited", "on-failure", retries=3, restarts=3, ExitCode=0), False, "stopped"),
        (details("exited", "on-failure", retries=3, restarts=1), False, "stopped"),
        (details("exited"), True, "dead"),
        (details("exited", StoppedByUser=True), True, "stopped"),
        (details("paused"), True, "stopped"),
        (details("created", StartedAt="0001-01-01T00:00:00Z"), True, "stopped"),
    ],
)
def test_container_has_died_only_if_its_owner_did_not_stop_it(container, shows_stops, expected):
    assert helper.container_state(container, shows_stops=shows_stops) == expected


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ("activating auto-restart 3 exit-code /home/pi/a", [("waiting", False)]),
        ("activating auto-restart 3 success /home/pi/a", [("waiting", True)]),
        ("failed failed 5 exit-code /home/pi/a", [("dead", False)]),
        ("failed failed 0 exit-code /home/pi/a", []),
        ("failed failed 5 exit-code /usr/lib/systemd/user/a", []),
    ],
)
def test_states_of_user_services(values, expected):
    keys = ("ActiveState", "SubState", "NRestarts", "Result", "FragmentPath")
    output = "Id=a.service\nExecMainCode=1\n" + "".join(map("{}={}\n".format, keys, values.split()))
    assert [(each["state"], each["is_job"]) for each in helper.parse_services(output)] == expected


@pytest.fixture
def docker(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as server:
        server.settimeout(60)
        server.bind("docker.sock")
        server.listen()
        yield server


def test_answer_has_no_secrets_and_skips_pods_and_removed_containers(docker):
    names = {"aa": "/web", "bb": "/k8s_pod", "cc": "/removed"}
    listed = [{"Id": key, "Names": [name], "State": "exited"} for key, name in names.items()]
    with ThreadPoolExecutor() as pool:
        answer = pool.submit(helper.answer, "docker", ".")
        for status, body in ((200, listed), (200, details("exited", Error="secret")), (404, {})):
            with docker.accept()[0] as connection:
                assert connection.recv(1000).startswith(b"GET /containers/")
                connection.sendall(f"HTTP/1.0 {status} X\r\n\r\n{json.dumps(body)}".encode())
    assert answer.result() == {"workloads": [{"name": "web", "id": "aa", "state": "dead", "restarts": 0}], "cause": ""}


def test_silent_daemon_hangs_and_missing_socket_does_not(docker, monkeypatch):
    monkeypatch.setattr(helper, "_TIMEOUT_S", 0.01)
    assert [helper.answer(runtime, ".")["cause"] for runtime in ("docker", "podman")] == ["hangs", "no-socket"]


@pytest.mark.parametrize("line", [b"", b"docker\n", b"docker -1\n", b"docker 0/..\n", b"sh 0\n", b"\xff" * 99])
def test_invalid_request_is_refused(line, monkeypatch):
    monkeypatch.setattr(helper, "answer", lambda *_: pytest.fail("a runtime was asked"))
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(line)))
    with pytest.raises(SystemExit, match="expected a runtime"):
        helper.main()
