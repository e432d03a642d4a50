"""Upgrades a fleet from the previous release with the manual's commands, and rolls it back.

The release is built from git history with its own build script. The tests share one fleet and must run in order.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

import doc_commands
from joined_fleet import JoinedFleet, joined_fleet
from other_version import BUILT_VERSION as NEW
from playbook_fleet import build_release, extract_source
from support.previous_release import COMMIT
from support.previous_release import VERSION as OLD
from vagus_lab.polling import until
from vagus_lab.tailscale.cluster import TcpFlow, TcpFlows
from vagus_lab.tailscale.fleet import HERE
from vagus_lab.tailscale.flows import PORT

PAIR = "austin--tokyo"
# A command that hashes what a node must keep: its settings, its keys and the tunnel's interface index, which would
# change if the tunnel were recreated.
HASH_NODE_STATE = (
    "cd /etc/vagus; sha256sum agent.toml agent/keys.toml agent/wireguard.key /sys/class/net/wg-vagus/ifindex"
)


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[JoinedFleet]:
    """Provide a fleet that the old release has set up. The controller's host also has the new release."""
    source, out = extract_source(COMMIT, tmp_path_factory.mktemp("source")), tmp_path_factory.mktemp("dist")
    releases = build_release(out / "old", source, builder=source), build_release(out / "new")
    with joined_fleet() as fleet:
        for release in releases:
            fleet.send(release.parent, release.name)
        fleet.run_on("austin", "apt-get install -y -qq --no-install-recommends mosquitto openssl curl </dev/null")
        fleet.run_on("austin", f"cd vagus-{OLD}; ./install-release --release . --parts agent,controller --activate")
        fleet.run_on("austin", f"cd vagus-{OLD}; vagus-controller setup home austin.example.org")
        fleet.until(lambda: fleet.ctl_json("status"))
        for name in fleet.hosts:
            fleet.join(name)
        yield fleet


@pytest.fixture(scope="module")
def flows(fleet: JoinedFleet) -> TcpFlows:
    """Open a TCP connection that must outlast the upgrade and the rollback."""
    austin = fleet.hosts["austin"]
    austin.python(HERE / "flows.py", "serve", name="serve")
    until(lambda: austin.is_listening(PORT), "the echo server")
    flows = TcpFlows(fleet.hosts)
    flows.open([TcpFlow("tokyo", "tokyo>austin", "", austin.service)])
    flows.assert_all_pass()
    return flows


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


def test_fleet_on_the_old_release_can_fail_over_and_back(fleet: JoinedFleet) -> None:
    assert_running(fleet, austin=OLD, tokyo=OLD)
    fail_over_and_back(fleet)


def test_upgraded_fleet_keeps_its_data_and_still_fails_over(fleet: JoinedFleet, flows: TcpFlows) -> None:
    add_user(fleet, "ines")
    before = stored_data(fleet)

    [step] = doc_commands.steps("recipes/releases.md", "Upgrade from a release", ("on the controller",))
    assert "sudo vagusctl upgrade --steps" in fleet.run_on("austin", step.commands)
    assert_running(fleet, austin=NEW, tokyo=OLD)
    wait_for_steps(fleet, {"upgrade-nodes": ["tokyo"], "count-updates": ["austin"]})
    fleet.run_on("austin", "vagusctl upgrade --dismiss count-updates")
    # scripts/set-up-controller ends with this command.
    assert "sudo vagus-agent upgrade" in fleet.run_on("austin", "vagus-controller setup")
    fleet.run_on("tokyo", "vagus-agent upgrade")
    assert_running(fleet, austin=NEW, tokyo=NEW)
    wait_for_steps(fleet, {})

    assert_kept(fleet, before)
    fail_over_and_back(fleet)
    flows.assert_all_pass()


def test_rollback_keeps_the_data_stored_before_and_after_the_upgrade(fleet: JoinedFleet, flows: TcpFlows) -> None:
    add_user(fleet, "kenji")
    fleet.run_on("austin", "vagusctl upgrade --dismiss upgrade-nodes")
    before = stored_data(fleet)

    fleet.run_on("tokyo", "vagus-agent rollback")
    assert_running(fleet, austin=NEW, tokyo=OLD)
    fleet.run_on("austin", "vagus-agent rollback")
    assert_running(fleet, austin=OLD, tokyo=OLD)

    assert_kept(fleet, before)
    fail_over_and_back(fleet)
    flows.assert_all_pass()
