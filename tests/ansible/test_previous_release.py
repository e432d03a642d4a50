"""Upgrades fleets from release 0.6 and from the previous release with the manual's commands, and rolls them back.

Each release is built from git history with its own build script. Its tests share one fleet and must run in order.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

import doc_commands
import previous_release
from joined_fleet import JoinedFleet, joined_fleet
from other_version import BUILT_VERSION as NEW
from playbook_fleet import build_release, extract_source
from vagus_lab.polling import until

COMMITS = {"0.6.0": "919882350aa3", previous_release.VERSION: previous_release.COMMIT}
ALLOW_RESTARTS = "sudo vagus-agent setup --repair-tailscale"
PAIR = "austin--tokyo"
# A command that hashes what a node must keep: its settings, its keys and the tunnel's interface index, which would
# change if the tunnel were recreated.
HASH_NODE_STATE = (
    "cd /etc/vagus; sha256sum agent.toml agent/keys.toml agent/wireguard.key /sys/class/net/wg-vagus/ifindex"
)


@pytest.fixture(scope="module", params=COMMITS)
def old(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(scope="module")
def fleet(old: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[JoinedFleet]:
    """Provide a fleet that the old release has set up. The controller's host also has the new release."""
    source, out = extract_source(COMMITS[old], tmp_path_factory.mktemp("source")), tmp_path_factory.mktemp("dist")
    releases = build_release(out / "old", source, builder=source), build_release(out / "new")
    with joined_fleet() as fleet:
        for release in releases:
            fleet.send(release.parent, release.name)
        fleet.run_on("austin", "apt-get install -y -qq --no-install-recommends mosquitto openssl curl </dev/null")
        fleet.run_on("austin", f"cd vagus-{old}; ./install-release --release . --parts agent,controller --activate")
        fleet.run_on("austin", f"cd vagus-{old}; vagus-controller setup home austin.example.org")
        fleet.until(lambda: fleet.ctl_json("status"))
        for name in fleet.hosts:
            fleet.join(name)
        yield fleet


def get(fleet: JoinedFleet, path: str) -> Any:
    """Query the controller with curl, which starts much faster than vagusctl. Return None if the request fails."""
    authorization = '"Authorization: Bearer $(cat /var/lib/vagus-controller/token)"'
    result = fleet.hosts["austin"].ssh(f"curl -fsS -H {authorization} 'localhost:8118{path}'", check=False)
    return json.loads(result.stdout) if result.returncode == 0 else None


def assert_running(fleet: JoinedFleet, *, austin: str, tokyo: str) -> None:
    """Assert that the agents run these versions, and that the controller runs the same version as its host's agent."""
    fleet.wait_for_versions(austin=austin, tokyo=tokyo)
    assert get(fleet, "/api/v1/fleet")["version"] == austin


def fail_over_and_back(fleet: JoinedFleet) -> None:
    def pair_is_on(path: str) -> bool:
        return [(pair["assigned"], pair["observed"]) for pair in get(fleet, "/api/v1/links")] == [(path, [path] * 2)]

    fleet.until(lambda: [path["proven"] for path in get(fleet, "/api/v1/links")[0]["paths"]] == [True, True])
    assert pair_is_on("overlay")
    fleet.hosts.kill_overlay()
    fleet.until(lambda: pair_is_on("backup"))
    assert fleet.hosts["tokyo"].ping(fleet.hosts["austin"].service).answered
    fleet.hosts.restore_links()
    fleet.until(lambda: fleet.hosts["austin"].ssh(f"vagusctl failback {PAIR}", check=False).returncode == 0)
    fleet.until(lambda: pair_is_on("overlay"))


def wait_for_steps(fleet: JoinedFleet, expected: dict[str, list[str]]) -> None:
    def steps() -> dict[str, list[str]] | None:
        view = get(fleet, "/api/v1/upgrades/steps")
        return view and {step["code"]: step["nodes"] for step in view["steps"]}

    until(lambda: steps() == expected, lambda: f"{expected}, not {steps()}", every_s=2)


def add_user(fleet: JoinedFleet, name: str) -> None:
    fleet.run_on("austin", f"echo a-long-test-password | vagus-controller users add {name} --role viewer")


def stored_data(fleet: JoinedFleet) -> dict[str, set[str]]:
    """Return the data that must survive a change of release, by kind."""
    data = {
        "node files": [fleet.run_on(name, HASH_NODE_STATE) for name in fleet.hosts],
        "users": json.loads(fleet.run_on("austin", "vagus-controller users list --json"))["users"],
        "decisions": [(e["at"], e["action"], e["subject"]) for e in get(fleet, "/api/v1/ledger?limit=500")],
        "events": [(event["at"], event["kind"]) for event in get(fleet, "/api/v1/events?limit=500")],
    }
    assert all(data.values()), data
    return {kind: {json.dumps(item, sort_keys=True) for item in items} for kind, items in data.items()}


def assert_kept(fleet: JoinedFleet, before: dict[str, set[str]]) -> None:
    after = stored_data(fleet)
    assert {kind: lost for kind in before if (lost := before[kind] - after[kind])} == {}


def test_fleet_on_the_old_release_can_fail_over_and_back(fleet: JoinedFleet, old: str) -> None:
    assert_running(fleet, austin=old, tokyo=old)
    fail_over_and_back(fleet)


def test_upgraded_fleet_keeps_its_data_and_still_fails_over(fleet: JoinedFleet, old: str) -> None:
    add_user(fleet, "ines")
    before = stored_data(fleet)

    [step] = doc_commands.steps("recipes/releases.md", "Upgrade from a release", ("on the controller",))
    assert "sudo vagusctl upgrade --steps" in fleet.run_on("austin", step.commands)
    assert_running(fleet, austin=NEW, tokyo=old)
    lacks_repair = old == "0.6.0"
    wait_for_steps(fleet, {"upgrade-nodes": ["tokyo"]} | ({"allow-restarts": ["austin"]} if lacks_repair else {}))
    # scripts/set-up-controller ends with this command.
    assert "sudo vagus-agent upgrade" in fleet.run_on("austin", "vagus-controller setup")
    # The old release runs this upgrade, and prints the notes of the new release's installer.
    notes = fleet.run_on("tokyo", "vagus-agent upgrade")
    assert_running(fleet, austin=NEW, tokyo=NEW)
    if lacks_repair:
        assert ALLOW_RESTARTS in notes
        wait_for_steps(fleet, {"allow-restarts": ["austin", "tokyo"]})
        assert ALLOW_RESTARTS in fleet.run_on("austin", "vagusctl upgrade")
        fleet.run_on("tokyo", ALLOW_RESTARTS.removeprefix("sudo "))
        fleet.run_on("austin", "vagus-agent setup --no-repair-tailscale")
    wait_for_steps(fleet, {})
    step, _ = doc_commands.steps("reference/upgrade-notes.md", "From 0.5 to 0.6", ("on each node", "on the node"))
    for name in fleet.hosts:
        # On a node that came from release 0.5, the unit is installed but not enabled.
        fleet.run_on(name, "systemctl disable --now vagus-names")
        fleet.run_on(name, step.commands)

    assert_kept(fleet, before)
    fail_over_and_back(fleet)
    for name in fleet.hosts:
        state = fleet.run_on(name, "systemctl show -p ActiveState,NRestarts vagus-names")
        assert set(state.split()) == {"ActiveState=active", "NRestarts=0"}


def test_rollback_keeps_the_data_stored_before_and_after_the_upgrade(fleet: JoinedFleet, old: str) -> None:
    add_user(fleet, "kenji")
    fleet.run_on("austin", "vagusctl upgrade --dismiss few-peers")
    before = stored_data(fleet)

    fleet.run_on("tokyo", "vagus-agent rollback")
    assert_running(fleet, austin=NEW, tokyo=old)
    if old == "0.6.0":
        assert fleet.run_on("tokyo", "find /etc/systemd /run -name 'vagus-repair*'") == ""
    fleet.run_on("austin", "vagus-agent rollback")
    assert_running(fleet, austin=old, tokyo=old)

    assert_kept(fleet, before)
    fail_over_and_back(fleet)
    for name in fleet.hosts:
        assert fleet.hosts[name].ssh("systemctl is-active vagus-names", check=False).stdout.strip() == "active"
