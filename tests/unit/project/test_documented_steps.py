"""Checks that the tests on booted hosts cover the manual's steps to install and maintain a fleet."""

from __future__ import annotations

import doc_commands
from support.sources import REPOSITORY

# The pages with the steps to install and maintain a fleet.
PAGES = (
    "install.md",
    "maintenance.md",
    "configuration.md",
    "recipes/ansible-upgrade.md",
    "recipes/by-hand.md",
    "recipes/change-keys.md",
    "recipes/move-controller.md",
    "recipes/releases.md",
    "recipes/standby-controller.md",
    "reference/releases.md",
    "reference/upgrade-notes.md",
)
# The sections that tests/ansible/test_manual.py does not run. File names without a folder refer to tests/ansible.
SECTIONS_NOT_RUN = {
    ("recipes/releases.md", "Set up the controller from a release"): "tests/rollout/test_joining.py runs it",
    ("install.md", "Set up the controller from a clone"): "test_readme.py runs it",
    ("install.md", "Add a node"): "tests/rollout/test_joining.py runs it",
    ("install.md", "Monitor only"): "test_home.py runs it",
    ("install.md", "Turn failover on"): "test_home.py runs it",
    ("reference/releases.md", "Install with pip"): "it has placeholders for the repository and the version",
    ("maintenance.md", "Remove a node"): "tests/rollout/test_joining.py runs it",
    ("maintenance.md", "Reboot for updates"): "it needs Ansible and etcd: test_reboot.py runs these commands",
    ("recipes/move-controller.md", "Restore on a new machine"): "test_maintenance.py runs it",
    ("recipes/standby-controller.md", "Add a standby controller"): "test_maintenance.py runs it",
    ("configuration.md", "Change what agents report"): "test_maintenance.py runs it",
    ("maintenance.md", "Upgrade"): "it needs a clone: test_footprint.py and test_readme.py run these commands",
    ("recipes/ansible-upgrade.md", "Upgrade with Ansible"): "it needs Ansible: test_rollout.py runs these playbooks",
    ("recipes/move-controller.md", "Change the controller's address"): "tests/rollout/test_joining.py runs it",
}


def test_every_documented_section_with_commands_is_tested_or_explicitly_skipped():
    source = (REPOSITORY / "tests/ansible/test_manual.py").read_text()
    sections = {(page, title) for page in PAGES for title in doc_commands.sections(page)}
    assert {(page, title) for page, title in sections if f'"{page}", "{title}"' not in source} == set(SECTIONS_NOT_RUN)
