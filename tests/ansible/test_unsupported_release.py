"""Tests that an upgrade from the real release 0.9, which is older than the oldest supported one, changes nothing."""

from __future__ import annotations

from pathlib import Path

from joined_fleet import joined_fleet
from playbook_fleet import build_release, extract_source
from vagus_protocol.upgrades import OLDEST_COMMIT

COMMIT_0_9 = "20bca15b10c0"
STATE = (
    "find /opt/vagus /etc/vagus /etc/systemd/system -name __pycache__ -prune -o ! -type d -printf '%p %T@ %l\\n' | sort"
    " | sha256sum; systemctl show -p MainPID,ActiveState vagus-controller vagus-agent"
)


def test_upgrade_is_refused_with_the_commit_to_install_first(tmp_path: Path) -> None:
    source = extract_source(COMMIT_0_9, tmp_path / "source")
    old, new = build_release(tmp_path / "old", source, builder=source), build_release(tmp_path / "new")
    with joined_fleet() as fleet:
        for release in (old, new):
            fleet.send(release.parent, release.name)
        fleet.run_on("austin", "apt-get install -y -qq --no-install-recommends mosquitto openssl curl </dev/null")
        fleet.run_on("austin", f"cd {old.name}; ./install-release --release . --parts agent,controller --activate")
        fleet.run_on("austin", f"cd {old.name}; vagus-controller setup home austin.example.org")
        fleet.until(lambda: fleet.ctl_json("status"))
        fleet.join("austin")
        before = fleet.run_on("austin", STATE)

        refusal = fleet.run_on("austin", f"cd {new.name}; ./install-release --release . --upgrade", fails=True)

        assert f"commit {OLDEST_COMMIT}" in refusal
        assert fleet.run_on("austin", STATE) == before
        assert fleet.ctl_json("status")["version"] == "0.9.0"
