"""Tests that the lock of the development environment agrees with pyproject.toml and with the release's locks.

If one of these fails after a change to pyproject.toml, run `scripts/build-release --lock-development`.
"""

from __future__ import annotations

import re
import tomllib
from importlib import metadata

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from lock_development import LOCK
from lock_release import environment, read_pins
from support.sources import REPOSITORY
from wheelhouse import LOCKS, PLATFORMS, PYTHONS, BuildTarget, read_lock_file, targets

PROJECT = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]
ALL_TARGETS = targets(PLATFORMS, PYTHONS)


def locked_versions(target: BuildTarget) -> dict[str, str]:
    return {pin.name: pin.version for pin in read_pins(LOCK.read_text()) if pin.applies_to(target)}


def installed_closure(extra: str) -> set[str]:
    """Return all packages that an extra of vagus brings in on this machine, according to the installed metadata."""
    visited: set[tuple[str, str]] = set()
    pending = [("vagus", extra)]
    while pending:
        name, selected = pending.pop()
        if (name, selected) not in visited:
            visited.add((name, selected))
            for item in map(Requirement, metadata.requires(name) or ()):
                if item.marker is None or item.marker.evaluate({"extra": selected}):
                    pending += [(canonicalize_name(item.name), nested) for nested in ("", *item.extras)]
    return {name for name, _ in visited} - {"vagus"}


@pytest.mark.parametrize("target", ALL_TARGETS, ids=str)
def test_lock_satisfies_every_requirement_in_pyproject(target: BuildTarget) -> None:
    versions = locked_versions(target)
    lines = [*PROJECT["dependencies"], *(line for extra in PROJECT["optional-dependencies"].values() for line in extra)]
    for requirement in map(Requirement, lines):
        applies = not requirement.marker or requirement.marker.evaluate(environment(target))
        if applies and requirement.name != "vagus":
            assert versions[canonicalize_name(requirement.name)] in requirement.specifier, requirement


@pytest.mark.parametrize("target", ALL_TARGETS, ids=str)
def test_tests_run_the_versions_that_a_release_contains(target: BuildTarget) -> None:
    shipped = {item.name: item.version for item in read_lock_file(target.lock) if item.name != "pip"}
    assert shipped.items() <= locked_versions(target).items()


def test_every_package_of_this_environment_has_a_locked_version() -> None:
    pins = {(pin.name, pin.version) for pin in read_pins(LOCK.read_text())}
    assert {(name, metadata.version(name)) for name in installed_closure("dev")} <= pins


@pytest.mark.parametrize("extra", ["demo", "ansible"])
def test_demo_and_release_builder_need_no_package_that_is_missing_on_32_bit_arm(extra: str) -> None:
    packages = installed_closure(extra)
    assert "msgspec" in packages
    assert packages & {"playwright", "psycopg", "psycopg-binary"} == set()


def test_only_the_tested_version_of_paho_is_allowed() -> None:
    """The controller uses private members of paho, which any other version may change."""
    assert f"paho-mqtt=={metadata.version('paho-mqtt')}" in PROJECT["dependencies"]


def test_no_lock_names_an_index_or_a_local_path() -> None:
    assert [lock.name for lock in LOCKS.iterdir() if re.search(r"://|^-| /", lock.read_text(), re.MULTILINE)] == []
