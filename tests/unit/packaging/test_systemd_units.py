"""Tests the systemd units with `systemd-analyze`: their security exposure, and that every directive is valid."""

from __future__ import annotations

import configparser
import re
import shutil
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from support.sources import REPOSITORY

AGENT = REPOSITORY / "agent/vagus_agent/examples"
CONTROLLER = REPOSITORY / "controller/vagus_controller/examples"
# The highest score that `systemd-analyze security` may give each unit; lower is safer. The values are in tenths, as its
# `--threshold` option expects: 19 means 1.9.
MAX_EXPOSURE = {"vagus-agent": 19, "vagus-controller": 13, "vagus-broker": 13}


def unit_file(unit: str) -> Path:
    return (AGENT if unit == "vagus-agent" else CONTROLLER) / f"{unit}.service"


def analyze(*arguments: str) -> subprocess.CompletedProcess[str]:
    program = shutil.which("systemd-analyze")
    assert program is not None, "systemd-analyze is missing: apt-get install systemd"
    # systemd 257 needs its runtime directory even offline, and a container may lack it. Only a user manager's
    # directory can be moved. That manager gives the same scores once it has the system's default for KeyringMode.
    scope = "--system" if Path("/run/systemd").is_dir() else "--user"
    with TemporaryDirectory() as home:
        defaults = Path(home, ".config/systemd/user/service.d/defaults.conf")
        defaults.parent.mkdir(parents=True)
        defaults.write_text("[Service]\nKeyringMode=private\n")
        environment = {"HOME": home, "XDG_RUNTIME_DIR": home}
        command = [program, scope, *arguments]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)


def exposure(unit: Path) -> float:
    """Return the overall exposure level that `systemd-analyze security` prints for the unit."""
    result = analyze("security", "--offline=true", "--no-pager", str(unit))
    match = re.search(r"Overall exposure level for \S+: ([\d.]+)", result.stdout)
    assert match, result.stdout + result.stderr
    return float(match[1])


@pytest.fixture(params=MAX_EXPOSURE)
def unit(request: pytest.FixtureRequest) -> str:
    return str(request.param)


def test_security_score_of_each_unit_is_good_and_matches_the_docs(unit: str) -> None:
    file = unit_file(unit)
    level = exposure(file)
    assert level * 10 <= MAX_EXPOSURE[unit]
    result = analyze("security", "--offline=true", f"--threshold={MAX_EXPOSURE[unit]}", str(file))
    assert result.returncode == 0, result.stdout
    assert f"| `{unit}` | {level} |" in (REPOSITORY / "docs/reference/node.md").read_text()


def test_systemd_analyze_rejects_an_unhardened_or_misspelled_unit(unit: str, tmp_path: Path) -> None:
    bare = tmp_path / f"{unit}.service"
    bare.write_text("[Service]\nExecStart=/bin/true\n")
    assert exposure(bare) > 9
    assert analyze("security", "--offline=true", f"--threshold={MAX_EXPOSURE[unit]}", str(bare)).returncode != 0
    bare.write_text("[Service]\nExecStart=/bin/true\nMemoryMaxx=1\n")
    assert "MemoryMaxx" in analyze("verify", str(bare)).stderr


def test_unit_passes_systemd_verify_without_warnings(unit: str, tmp_path: Path) -> None:
    """Check the output too, because `verify` exits with 0 on unknown keys.

    `verify` also requires the unit's programs to exist, so they are replaced by stubs.
    """
    for program in ("vagus-agent", "vagus-controller", "mosquitto"):
        (tmp_path / program).symlink_to("/bin/true")
    text = unit_file(unit).read_text()
    copy = tmp_path / f"{unit}.service"
    copy.write_text(text.replace("/opt/vagus/current/bin", str(tmp_path)).replace("/usr/sbin", str(tmp_path)))
    result = analyze("verify", "--man=no", str(copy))
    assert (result.returncode, result.stdout, result.stderr) == (0, "", "")


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        "vagus-access",
        "vagus-netmap@",
        "vagus-repair@",
        "vagus-workloads@",
        "vagus-disks@",
        "vagus-updates@",
        "vagus-fallback",
        "vagus-nftables",
        "vagus-names",
    ],
)
def test_helper_units_are_valid_and_their_security_scores_match_the_docs(name: str, tmp_path: Path) -> None:
    for program in ("vagus-agent", "python"):
        (tmp_path / program).symlink_to("/bin/true")
    for file in (*AGENT.glob("vagus-netmap*"), AGENT / f"{name}.service"):
        (tmp_path / file.name).write_text(file.read_text().replace("/opt/vagus/current/bin", str(tmp_path)))
    copy = tmp_path / f"{name}.service"
    result = analyze("verify", "--man=no", str(copy), str(tmp_path / "vagus-netmap.socket"))
    assert (result.returncode, result.stdout, result.stderr) == (0, "", "")
    assert f"| `{name}` | {exposure(copy)} |" in (REPOSITORY / "docs/reference/node.md").read_text()


def settings(unit: str) -> dict[str, list[str]]:
    """Map each key in the unit file to all of its values."""
    directives: dict[str, list[str]] = {}
    for line in unit_file(unit).read_text().splitlines():
        key, equals, value = line.partition("=")
        if equals and not line.startswith("#"):
            directives.setdefault(key, []).append(value)
    return directives


def test_units_have_dedicated_users_and_minimal_capabilities() -> None:
    agent, controller = settings("vagus-agent"), settings("vagus-controller")
    assert agent["CapabilityBoundingSet"] == agent["AmbientCapabilities"] == ["CAP_NET_ADMIN CAP_NET_RAW"]
    assert controller["CapabilityBoundingSet"] == controller["AmbientCapabilities"] == [""]
    assert (agent["User"], controller["User"]) == (["vagus-agent"], ["vagus-controller"])


def test_unit_starts_after_the_network_without_hard_dependencies(unit: str) -> None:
    directives = settings(unit)
    assert not directives.keys() & {"Requires", "BindsTo", "PartOf", "Requisite"}
    assert directives["Wants"] == ["network-online.target"]
    assert "network-online.target" in directives["After"][0]
    if unit == "vagus-agent":
        assert "tailscaled.service" in directives["After"][0]


def test_unit_paths_match_the_example_configuration(unit: str) -> None:
    directives = settings(unit)
    program, example = {
        "vagus-agent": ("/opt/vagus/current/bin/vagus-agent run", "agent.toml"),
        "vagus-controller": ("/opt/vagus/current/bin/vagus-controller run", "controller.toml"),
        "vagus-broker": ("/usr/sbin/mosquitto -c /etc/vagus/broker/mosquitto.conf", "mosquitto.conf"),
    }[unit]
    assert directives["ExecStart"] == [program]
    assert directives["StateDirectory"] == [unit]
    assert f"/var/lib/{unit}" in unit_file(unit).with_name(example).read_text()
    assert directives["Type"] == ["notify"]


def test_systemd_drop_in_makes_the_delay_between_restarts_grow() -> None:
    drop_in = configparser.ConfigParser()
    drop_in.optionxform = str  # type: ignore[assignment,method-assign]
    drop_in.read(AGENT / "backoff.conf")
    assert dict(drop_in["Service"]) == {"RestartSteps": "6", "RestartMaxDelaySec": "60s"}
