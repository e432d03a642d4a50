"""Says how to upgrade or roll back a node that the controller cannot upgrade, with commands that its release has."""

from __future__ import annotations

from vagus_protocol.upgrades import is_older


def lacks_upgrade_command(version: str) -> bool:
    """Return whether a release predates `vagus-agent upgrade` and `rollback`. An unknown version ("") does not."""
    return bool(version) and is_older(version, "0.3")


def how_to_upgrade(node: str, version: str, *, joined_by_line: bool) -> str:
    if not lacks_upgrade_command(version):
        return (
            f"On {node}, run `sudo vagus-agent upgrade`. To let the controller upgrade it from now on, run "
            "`sudo vagus-agent upgrade --allow-remote`."
        )
    if joined_by_line:
        return (
            f"{node} runs {version}. To upgrade it, run `sudo vagusctl nodes add {node} --again` on the "
            f"controller, and paste the line on {node}."
        )
    return (
        f"{node} runs {version}. To upgrade it, copy the new release to {node} and run "
        "`sudo ./install-release --release . --upgrade` in its folder. If Ansible installed the node, use rollout.yml."
    )


def how_to_roll_back(node: str, version: str) -> str:
    if lacks_upgrade_command(version):
        return f"On {node}, run `sudo /opt/vagus/install-release --rollback && sudo systemctl restart vagus-agent`."
    return f"On {node}, run `sudo vagus-agent rollback`."
