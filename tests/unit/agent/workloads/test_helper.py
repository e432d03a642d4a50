"""Tests the root helper's decisions, and that it passes on nothing but names and states."""

from __future__ import annotations

import io
import json
import socket
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from unit.agent.workloads.inspected import NEVER, details, task, unit
from vagus_agent.workloads import helper


@pytest.mark.parametrize(
    ("container", "runtime", "expected"),
    [
        (details("running", Health={"Status": "healthy"}), "docker", "running"),
        (details("running", Health={"Status": "unhealthy"}), "docker", "unhealthy"),
        (details("restarting"), "docker", "waiting"),
        (details("exited", Health={"Status": "unhealthy"}), "docker", "stopped"),
        (details("exited", "no", Error="no such file"), "docker", "stopped"),
        (details("created", Error="port is already allocated"), "docker", "dead"),
        (details("exited", "on-failure", retries=3, restarts=3), "docker", "dead"),
        (details("exited", "on-failure", retries=3, restarts=3, ExitCode=0), "docker", "stopped"),
        (details("exited", "on-failure", retries=3, restarts=1), "docker", "stopped"),
        (details("exited", FinishedAt=NEVER), "podman", "dead"),
        (details("exited", StoppedByUser=True), "podman", "stopped"),
        (details("paused"), "podman", "stopped"),
        (details("created", StartedAt=NEVER, FinishedAt=NEVER), "podman", "stopped"),
    ],
)
def test_container_has_died_only_if_its_owner_did_not_stop_it(container, runtime, expected):
    assert helper.container_state(container, runtime) == expected


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ("activating auto-restart 3 exit-code /home/pi/a", [("waiting", False)]),
        ("activating auto-restart 3 success /home/pi/a", [("waiting", True)]),
        ("failed failed 5 exit-code /home/pi/a", [("dead", False)]),
        ("failed failed 0 exit-code /run/user/1000/systemd/generator/quadlet.service", [("dead", False)]),
        ("failed failed 5 exit-code /usr/lib/systemd/user/a", []),
    ],
)
def test_states_of_user_services(values, expected):
    keys = ("ActiveState", "SubState", "NRestarts", "Result", "FragmentPath")
    output = "Id=a.service\nExecMainCode=1\n" + "".join(map("{}={}\n".format, keys, values.split()))
    assert [(each["state"], each["is_job"]) for each in helper.parse_services(output)] == expected


def test_packaged_service_counts_only_if_the_user_has_enabled_it_or_its_timer(tmp_path, monkeypatch):
    monkeypatch.setattr(helper, "_SHARED_UNITS", (str(tmp_path),))
    (tmp_path / "default.target.wants").mkdir()
    links = {"default.target.wants/pipewire.service": "pipewire.service", "manager.service": "wireplumber.service"}
    for link, name in (links | {"default.target.wants/clean.timer": "clean.timer"}).items():
        (tmp_path / link).symlink_to(f"/usr/lib/systemd/user/{name}")
    enabled = {name: {"UnitFileState": "enabled"} for name in ("pipewire", "wireplumber", "syncthing")}
    timed = {name: {"TriggeredBy": f"{name}.timer"} for name in ("clean", "borgmatic")}
    units = (
        unit(f"{name}.service", "failed", "/usr/lib/systemd/user", **more) for name, more in (enabled | timed).items()
    )
    assert [each["name"] for each in helper.parse_services("".join(units))] == [
        "syncthing.service",
        "borgmatic.service",
    ]


@pytest.mark.parametrize(
    ("tasks", "runs_nowhere", "expected"),
    [
        ([task(9000, 1), task(9900)], False, ("running", 9000)),
        ([task(9000, 137), task(9900)], False, ("running", 0)),
        ([task(9900, 1)], True, ("waiting", 9900)),
        ([task(9000, 1)], True, ("dead", 9000)),
        ([task(9000, 1)], False, ("stopped", 9000)),
        ([task(8000, 1), task(9000, 0)], True, ("stopped", 8000)),
    ],
    ids=["crashed once", "updated", "between attempts", "given up", "moved to another node", "finished"],
)
def test_states_of_swarm_services(tasks, runs_nowhere, expected):
    reading = helper.read_swarm_service(tasks, runs_nowhere=runs_nowhere, now=10_000)
    assert (reading["state"], reading["restarts"]) == expected


@pytest.fixture
def docker(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as server:
        server.settimeout(60)
        server.bind("docker.sock")
        server.listen()
        yield server


def ask(docker, *responses):
    """Return the helper's answer, if Docker sends these responses. Each has a status and a body."""
    with ThreadPoolExecutor() as pool:
        answer = pool.submit(helper.answer, "docker", ".")
        for status, body in responses:
            with docker.accept()[0] as connection:
                assert connection.recv(1000).startswith(b"GET /")
                connection.sendall(f"HTTP/1.0 {status} X\r\n\r\n{json.dumps(body)}".encode())
    return answer.result()


def listing(**names):
    return [{"Id": key, "Names": name and [name], "State": "exited"} for key, name in names.items()]


def states(answer):
    return {each["name"]: each["state"] for each in answer["workloads"]}


def test_answer_has_no_secrets_and_skips_pods_and_removed_containers(docker):
    listed = listing(aa="/web", bb="/k8s_pod", cc="/removed")
    answer = ask(docker, (200, listed), (200, details("exited", Error="secret")), (404, {}))
    assert (states(answer), answer["cause"]) == ({"web": "dead"}, "")
    assert "secret" not in json.dumps(answer)


def test_damaged_containers_are_named_and_hide_no_other(docker):
    listed = listing(aa="/old", bb=None, cc="/web")
    answer = ask(docker, (200, listed), (500, "secret"), (200, {"State": None}), (200, details("running")))
    assert (states(answer), answer["cause"]) == ({"old": "unreadable", "bb": "unreadable", "web": "running"}, "")


@pytest.mark.parametrize(("stuck", "cause"), [("aa", ""), ("aa bb", "hangs")])
def test_one_stuck_container_is_no_hanging_runtime(monkeypatch, stuck, cause):
    def get(_path, target):
        if target.split("/")[2] in stuck.split():
            raise TimeoutError
        return "", listing(aa="/old", bb="/web") if "?" in target else details("running")

    monkeypatch.setattr(helper, "_get", get)
    assert helper.answer("docker", ".")["cause"] == cause


@pytest.mark.parametrize(("status", "state"), [(200, "dead"), (503, "stopped")], ids=["manager", "worker"])
def test_swarm_tasks_are_listed_as_their_service(docker, status, state):
    labels = {"Labels": {"com.docker.swarm.service.name": "web", "key": "secret"}}
    listed = [each | labels for each in listing(aa="/web.1.x", bb="/web.1.y")]
    services = [{"Spec": {"Name": "web"}, "ServiceStatus": {"RunningTasks": 0, "DesiredTasks": 1}}]
    assert states(ask(docker, (200, listed), (200, task(1, 1)), (200, task(2, 1)), (status, services))) == {
        "web": state
    }


def test_silent_daemon_hangs_and_missing_socket_does_not(docker, monkeypatch):
    monkeypatch.setattr(helper, "_TIMEOUT_S", 0.01)
    assert [helper.answer(runtime, ".")["cause"] for runtime in ("docker", "podman")] == ["hangs", "no-socket"]


@pytest.mark.parametrize("line", [b"", b"docker\n", b"docker -1\n", b"docker 0/..\n", b"sh 0\n", b"\xff" * 99])
def test_invalid_request_is_refused(line, monkeypatch):
    monkeypatch.setattr(helper, "answer", lambda *_: pytest.fail("a runtime was asked"))
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(line)))
    with pytest.raises(SystemExit, match="expected a runtime"):
        helper.main()
