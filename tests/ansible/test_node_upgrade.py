"""Builds a fleet from a clone and upgrades it without Ansible. The tests share the fleet and must run in order."""

from __future__ import annotations

import json

import pytest

import other_version
from joined_fleet import joined_fleet
from vagus_protocol import __version__ as NOW

GOOD, BAD = "9.1", "9.2"
# A source change for a broken release, whose agent starts and reports but answers no probes.
BREAK_PROBES = ("common/vagus_protocol/probe.py", 'b"vgs1"', 'b"vgs9"')


@pytest.fixture(scope="module")
def fleet():
    with joined_fleet() as fleet:
        yield fleet


def offer_release(fleet, folder, version, *changes):
    source = other_version.copy_source(folder / "source", version, *changes)
    fleet.send_release(source, folder / "dist", fleet.run_on("austin", "python3 -V")[7:11])
    fleet.run_on("austin", f"cd vagus-{version} && ./install-release --release . --upgrade")


def test_one_command_sets_up_controller_from_a_clone(fleet, tmp_path):
    other_version.copy_source(tmp_path / "clone", NOW)
    fleet.send_build_cache(tmp_path / "dist", "x86_64")
    fleet.send(tmp_path, "clone")
    fleet.run_on(
        "austin", "apt-get install -y -qq --no-install-recommends mosquitto openssl curl </dev/null >/dev/null"
    )
    command = "cd clone && scripts/set-up-controller home austin.example.org --platform x86_64"
    output = fleet.run_on("austin", command)
    assert fleet.run_on("austin", "cat /var/lib/vagus-controller/first-password").split()[-1] in output
    fleet.run_on("austin", command)
    for name in ("austin", "tokyo"):
        fleet.join(name)
    fleet.wait_for_versions(austin=NOW, tokyo=NOW)


def test_node_can_be_upgraded_and_rolled_back_with_one_command_each(fleet, tmp_path):
    fleet.hosts["austin"].ssh("tar -C /opt/vagus -cf /root/r.tar offered")
    fleet.hosts.run(
        ["scp", "-3q", *fleet.hosts.ssh_options, *(f"root@{h.address}:r.tar" for h in fleet.hosts.values())]
    )
    fleet.run_on("tokyo", "tar -xf r.tar && cd offered && ./install-release --release . --parts etcd")
    unit = ("agent/vagus_agent/examples/vagus-agent.service", "TasksMax=64", "TasksMax=65")
    offer_release(fleet, tmp_path, GOOD, unit)
    assert "tokyo" in fleet.run_on("austin", "vagusctl upgrade", fails=True)
    fleet.wait_for_versions(austin=GOOD, tokyo=NOW)
    fleet.run_on("tokyo", "timeout -s KILL 3 vagus-agent upgrade", fails=True)
    fleet.until(lambda: fleet.hosts["tokyo"].ssh("vagus-agent upgrade", check=False).returncode == 0)
    # The node has no etcd, and can download the client when it needs it.
    assert fleet.parts("tokyo") == ["agent"]
    assert "65" in fleet.run_on("tokyo", "systemctl show -p TasksMax vagus-agent")
    fleet.wait_for_versions(austin=GOOD, tokyo=GOOD)
    assert "Restarting" not in fleet.run_on("tokyo", "vagus-agent upgrade")
    fleet.run_on("tokyo", "vagus-agent rollback")
    assert "64" in fleet.run_on("tokyo", "systemctl show -p TasksMax vagus-agent")
    fleet.wait_for_versions(austin=GOOD, tokyo=NOW)


def rollout(fleet, *, fails=False):
    """Upgrade tokyo. --force is needed, because the test machine's own load or disk usage may open an incident."""
    return fleet.run_on("austin", "vagusctl upgrade tokyo --steady 6s --timeout 20s --force 'a test'", fails=fails)


def test_controller_upgrades_a_node_that_allows_remote_upgrades(fleet):
    fleet.run_on("tokyo", "vagus-agent upgrade --allow-remote")
    fleet.until(lambda: fleet.hosts["austin"].ssh("vagusctl upgrade --dry-run --force x", check=False).returncode == 0)
    rollout(fleet)
    fleet.run_on("tokyo", "test ! -L /opt/vagus/trial")
    fleet.wait_for_versions(austin=GOOD, tokyo=GOOD)


def test_node_can_be_rolled_back_and_upgraded_again_through_the_api(fleet):
    """The web page's buttons use this API, which runs vagusctl inside the controller's systemd sandbox."""
    api = 'curl -fsS -H "Authorization: Bearer $(cat /var/lib/vagus-controller/token)" localhost:8118/api/v1/upgrades'

    def last_rollout():
        return json.loads(fleet.hosts["austin"].ssh(api).stdout)["rollout"]

    # The rollback ends in the state `failed`, because it leaves out the controller's machine.
    for body, version, state in (({"rollback": True}, NOW, "failed"), ({"force": "a test"}, GOOD, "done")):
        fleet.run_on("austin", f"{api}/rollout --json '{json.dumps(body)}'")
        fleet.until(lambda: last_rollout()["state"] != "running")
        result = last_rollout()
        assert result["state"] == state, result["lines"]
        assert any("vagus-agent rollback" in line for line in result["lines"]) == ("rollback" in body)
        fleet.wait_for_versions(austin=GOOD, tokyo=version)


def test_release_that_fails_health_check_is_rolled_back(fleet, tmp_path):
    # Make the controller on austin distribute the broken release. austin itself stays healthy, because its agent is not
    # restarted.
    source = other_version.copy_source(tmp_path / "source", BAD, BREAK_PROBES)
    fleet.send_release(source, tmp_path / "dist", fleet.run_on("austin", "python3 -V")[7:11])
    fleet.run_on("austin", f"cd vagus-{BAD} && ./install-release --release . --parts agent --activate")
    fleet.run_on("austin", f"rm -r /opt/vagus/offered && cp -r vagus-{BAD} /opt/vagus/offered")
    fleet.run_on("austin", "systemctl restart vagus-controller")
    fleet.wait_for_versions(austin=GOOD, tokyo=GOOD)
    assert BAD in rollout(fleet, fails=True)
    fleet.wait_for_versions(austin=GOOD, tokyo=GOOD)
    fleet.run_on("tokyo", "vagus-agent upgrade --deny-remote; test -z \"$(pgrep -f 'upgrade --follo[w]')\"")
