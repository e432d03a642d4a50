"""Tests rollout.yml: a good release reaches all nodes, and a broken one is rolled back after the first node.

That first node is called the canary. The tests share one fleet and run in order, but each can also run alone.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from hosts import Hosts
from other_version import BUILT_VERSION, copy_source
from playbook_fleet import PlaybookFleet, all_proven, build_release, changed_tasks, flat_output
from support import wording
from support.ongoing import ongoing_incidents
from vagus_lab.polling import until

OLD, NEW = BUILT_VERSION, "9.3.0"
# Each batch of upgraded nodes gets 60 s to become healthy, and must stay healthy for 4 s. The timeout cannot be much
# shorter, because an incident about a crashed agent stays open for 30 s after the agent recovers.
ROLLOUT_TIMEOUTS = {"vagus_rollout_steady_s": 4, "vagus_rollout_timeout_s": 60}
DAEMON, PROBE = "agent/vagus_agent/daemon.py", "common/vagus_protocol/probe.py"
# `COLOUR` is a patch for the newer release's source. It adds a setting `colour`, which the older release does not know.
SITE = '    site: str = ""\n'
COLOUR = ("agent/vagus_agent/config.py", SITE, f'{SITE}    colour: str = ""\n')


@pytest.fixture(scope="module")
def releases(tmp_path_factory: pytest.TempPathFactory) -> Callable[..., Path]:
    @cache
    def build(version: str, *changes: tuple[str, str, str]) -> Path:
        out = tmp_path_factory.mktemp("dist")
        if version == OLD:
            return build_release(out)
        return build_release(out, copy_source(tmp_path_factory.mktemp("source"), version, *changes))

    return build


@pytest.fixture(scope="module")
def fleet(booted: Callable[..., Hosts], releases: Callable[..., Path]) -> PlaybookFleet:
    installed = PlaybookFleet(booted("vps", "tokyo", "austin"), releases(OLD))
    installed.play("site.yml")
    wait_until_healthy(installed)
    return installed


def crashing_release(releases: Callable[..., Path], version: str) -> Path:
    """Build a release whose agent crashes immediately after it starts."""
    start = "    async def run(self) -> int:\n        loop = "
    return releases(version, (DAEMON, start, start.replace("loop = ", "raise RuntimeError('broken')\n        loop = ")))


def wait_until_healthy(fleet: PlaybookFleet) -> None:
    """Wait until all paths have passed their tests and no incident is open."""
    fleet.until("/links", all_proven, 120)
    fleet.until("/fleet", lambda view: not ongoing_incidents(view) and view["observer"]["state"] == "connected", 120)


def versions(fleet: PlaybookFleet) -> dict[str, str]:
    """Return the version of each node and of the controller, as the controller reports them."""
    view = fleet.api_get("/fleet")
    return {node["name"]: node["version"] for node in view["nodes"]} | {"controller": view["version"]}


def agent_pids(fleet: PlaybookFleet) -> dict[str, str]:
    return {host.name: host.ssh("systemctl show -P MainPID vagus-agent").stdout.strip() for host in fleet.nodes}


def roll_out(
    fleet: PlaybookFleet, release: Path, *options: str, canary: str = "austin"
) -> subprocess.CompletedProcess[str]:
    fleet.release = release
    fleet.write_inventory({**ROLLOUT_TIMEOUTS, "vagus_rollout_canary": canary})
    return fleet.play("rollout.yml", *options, check=False)


def assert_rolled_back(result: subprocess.CompletedProcess[str], canary: str) -> None:
    assert re.findall(r"^(\S+) +: ok=.* failed=[1-9]", result.stdout, re.MULTILINE) == [canary]
    assert "the fleet is as it was before" in flat_output(result)


def moves(fleet: PlaybookFleet) -> list[dict[str, Any]]:
    return [
        entry for entry in fleet.api_get("/ledger?limit=500") if entry["action"] in ("failover", "failback", "adopt")
    ]


def test_release_whose_agent_crashes_is_rolled_back_after_the_first_node(
    fleet: PlaybookFleet, releases: Callable[..., Path]
) -> None:
    broken = crashing_release(releases, "9.2.1")
    pids = agent_pids(fleet)
    result = roll_out(fleet, broken)
    assert_rolled_back(result, "austin")
    # The controller was upgraded first and passed its check. It stays upgraded, since it supports older agents.
    assert versions(fleet) == {"tokyo": OLD, "austin": OLD, "controller": "9.2.1"}
    assert agent_pids(fleet)["tokyo"] == pids["tokyo"], "other nodes must stay unchanged"
    assert fleet.hosts["austin"].ssh("readlink /opt/vagus/current").stdout.strip() == f"releases/{OLD}"
    wait_until_healthy(fleet)
    assert moves(fleet) == []


def test_release_that_breaks_links_is_rolled_back_after_the_first_node(
    fleet: PlaybookFleet, releases: Callable[..., Path]
) -> None:
    broken = releases("9.2.2", (PROBE, 'MAGIC: Final = b"vgs1"', 'MAGIC: Final = b"vgs0"'))
    pids = agent_pids(fleet)
    result = roll_out(fleet, broken)
    assert_rolled_back(result, "austin")
    assert f"austin--tokyo {wording.STANDBY_LOST}" in flat_output(result)
    assert versions(fleet) == {"tokyo": OLD, "austin": OLD, "controller": "9.2.2"}
    assert agent_pids(fleet)["tokyo"] == pids["tokyo"]
    wait_until_healthy(fleet)
    assert moves(fleet) == []


@pytest.fixture(scope="module")
def previous_versions(fleet: PlaybookFleet, releases: Callable[..., Path]) -> dict[str, str]:
    """Roll a good release out to all hosts, and return the versions that ran before."""
    release, before = releases(NEW, COLOUR), versions(fleet)
    result = roll_out(fleet, release, "--check")
    assert result.returncode == 0, result.stdout[-4000:]
    assert versions(fleet) == before
    assert NEW not in fleet.vps.ssh("ls /opt/vagus/releases").stdout
    result = roll_out(fleet, release)
    assert result.returncode == 0, result.stdout[-4000:]
    return before


def test_good_release_reaches_all_hosts_without_moving_traffic(
    fleet: PlaybookFleet, previous_versions: dict[str, str]
) -> None:
    assert versions(fleet) == dict.fromkeys(previous_versions, NEW)
    assert moves(fleet) == []
    for host in (*fleet.nodes, fleet.vps):
        assert host.ssh("readlink /opt/vagus/current").stdout.strip() == f"releases/{NEW}"


@pytest.mark.usefixtures("previous_versions")
def test_rolling_out_the_same_release_again_changes_nothing(fleet: PlaybookFleet) -> None:
    pids = agent_pids(fleet)
    assert set(changed_tasks(fleet.play("rollout.yml")).values()) == {0}
    assert set(changed_tasks(fleet.play("site.yml")).values()) == {0}
    assert agent_pids(fleet) == pids


def test_drill_playbook_rehearses_a_failover_and_prints_the_result(fleet: PlaybookFleet) -> None:
    wait_until_healthy(fleet)
    result = fleet.play("drill.yml", "-e", "vagus_drill_pair=austin--tokyo", "-e", "vagus_drill_reason='a test'")
    assert "austin--tokyo: " in flat_output(result)
    (drill, *_) = fleet.api_get("/drills")
    assert (drill["state"], drill["reason"]) == ("done", "a test")
    assert set(changed_tasks(result).values()) == {0}
    result = fleet.play("drill.yml", "-e", "vagus_drill_site=nowhere", check=False)
    assert result.returncode != 0
    assert "'nowhere'" in flat_output(result)


def test_rollback_playbook_restores_previous_release_on_all_hosts(
    fleet: PlaybookFleet, previous_versions: dict[str, str]
) -> None:
    wait_until_healthy(fleet)
    # Add a setting that only the new release knows, as its site.yml would.
    fleet.hosts["tokyo"].ssh("sed -i '1i colour = \"red\"' /etc/vagus/agent.toml && systemctl restart vagus-agent")
    wait_until_healthy(fleet)
    result = fleet.play("rollback.yml", check=False)
    assert result.returncode == 0, result.stdout[-4000:]
    assert f"/etc/vagus/agent.toml.of-{NEW}" in flat_output(result)
    until(lambda: versions(fleet) == previous_versions, lambda: versions(fleet), 60, every_s=1)
    wait_until_healthy(fleet)
    assert moves(fleet) == []
    assert set(changed_tasks(fleet.play("rollback.yml")).values()) == {0}, "a second run must change nothing"


def test_rollout_refuses_to_start_while_a_node_is_offline(fleet: PlaybookFleet, releases: Callable[..., Path]) -> None:
    tokyo = fleet.hosts["tokyo"]
    tokyo.ssh("systemctl stop vagus-agent")
    # The rollout must not rely on an incident, because a stopped agent opens none for two minutes.
    fleet.until("/nodes", lambda nodes: not all(node["online"] for node in nodes))
    result = roll_out(fleet, releases("9.4.0"))
    assert result.returncode != 0
    assert wording.NO_ROLLOUT in flat_output(result)
    assert wording.AGENT_STOPPED in flat_output(result)
    assert set(changed_tasks(result).values()) == {0}
    assert "9.4.0" not in fleet.hosts["austin"].ssh("ls /opt/vagus/releases").stdout
    result = fleet.play("rollout.yml", "-e", "vagus_rollout_force=true", check=False)
    assert wording.FORCE_NEEDS_REASON in flat_output(result)
    tokyo.ssh("systemctl start vagus-agent")


def test_controller_and_agent_on_the_same_host_are_rolled_back_together(
    fleet: PlaybookFleet, releases: Callable[..., Path]
) -> None:
    fleet.vps_is_node, fleet.release = True, releases("9.4.0")
    fleet.write_inventory(ROLLOUT_TIMEOUTS)
    fleet.play("site.yml", "-e", "vagus_activate=true")
    fleet.until("/nodes", lambda nodes: len(nodes) == 3 and all(node["online"] for node in nodes))
    before = dict.fromkeys(("vps", "tokyo", "austin", "controller"), "9.4.0")
    assert versions(fleet) == before
    wait_until_healthy(fleet)
    result = roll_out(fleet, crashing_release(releases, "9.4.1"), canary="vps")
    assert_rolled_back(result, "vps")
    assert versions(fleet) == before
    assert fleet.vps.ssh("readlink /opt/vagus/current").stdout.strip() == "releases/9.4.0"
    wait_until_healthy(fleet)
    result = roll_out(fleet, releases("9.5.0"), canary="")
    assert result.returncode == 0, result.stdout[-4000:]
    assert versions(fleet) == dict.fromkeys(before, "9.5.0")
    assert moves(fleet) == []
