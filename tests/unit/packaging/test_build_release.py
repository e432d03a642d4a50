"""Tests that a release's lock files agree with pyproject.toml and each other, and select the right wheels."""

from __future__ import annotations

import tomllib
from hashlib import sha256
from pathlib import Path

import pytest
from packaging.requirements import Requirement as PackageRequirement
from packaging.utils import canonicalize_name

from build_release import build_name, compiled_wheel, main
from compile_armv7l import EXTENSIONS
from install_release import PARTS, TOOL, Refused, Requirement, read_lock
from lock_release import PURE_WHEELS, Pin, environment, format_line, read_pins
from support.sources import REPOSITORY
from wheelhouse import PLATFORMS, PYTHONS, SUITES, BuildTarget, Wheelhouse, needed_glibc, read_lock_file, targets

ALL_TARGETS = targets(PLATFORMS, PYTHONS)
SHA = "ab" * 32


def declared_requirements(part: str) -> list[PackageRequirement]:
    """Return the requirements of `part` in pyproject.toml, with vagus's own extras expanded."""
    project = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]
    requirements = []
    for line in project["dependencies"] if part == "agent" else project["optional-dependencies"][part]:
        requirement = PackageRequirement(line)
        requirements += (
            [nested for extra in requirement.extras for nested in declared_requirements(extra)]
            if requirement.name == "vagus"
            else [requirement]
        )
    return requirements


@pytest.mark.parametrize("target", ALL_TARGETS, ids=str)
@pytest.mark.parametrize("part", PARTS)
def test_each_lock_satisfies_the_requirements_in_pyproject(target: BuildTarget, part: str) -> None:
    """If this fails after a change to pyproject.toml, run `scripts/build-release --lock`."""
    pins = {canonicalize_name(locked.name): locked for locked in read_lock_file(target.lock) if part in locked.parts}
    for requirement in declared_requirements(part):
        if requirement.marker and not requirement.marker.evaluate(environment(target)):
            continue
        pin = pins.get(canonicalize_name(requirement.name))
        assert pin is not None, f"{target}: no {requirement.name}; run scripts/build-release --lock"
        assert requirement.specifier.contains(pin.version), (
            f"{target}: {pin.name} {pin.version} is not {requirement.specifier}"
        )


def test_armv7l_release_supports_only_debians_python_versions(capsys: pytest.CaptureFixture[str]) -> None:
    assert [target.python for target in ALL_TARGETS if target.platform == "armv7l"] == list(SUITES)
    assert main(["--platform", "armv7l", "--python", "3.12"]) == 1
    assert "--python 3.11 or --python 3.13" in capsys.readouterr().err


def test_all_targets_lock_the_same_version_of_each_package() -> None:
    versions: dict[str, set[str]] = {}
    for target in ALL_TARGETS:
        for locked in read_lock_file(target.lock):
            versions.setdefault(locked.name, set()).add(locked.version)
    # The newest w3lib needs a Rust library that has no wheel for ARMv6.
    assert {name for name, package_versions in versions.items() if len(package_versions) > 1} == {"w3lib"}


@pytest.mark.parametrize("target", ALL_TARGETS, ids=str)
def test_each_lock_file_includes_pip_and_wheels_for_its_platform(target: BuildTarget) -> None:
    lock = read_lock_file(target.lock)
    assert [locked.name for locked in lock if TOOL in locked.parts] == ["pip"]
    assert len({locked.name for locked in lock}) == len(lock)
    for locked in lock:
        if locked.build:
            assert not locked.file.endswith(".whl")
            assert locked.build == "pure" or target.platform == "armv7l"
        else:
            assert locked.file.endswith(("-any.whl", f"_{target.platform}.whl")), locked.file


@pytest.mark.parametrize("target", ALL_TARGETS, ids=str)
def test_large_packages_use_their_pure_wheel_on_every_target(target: BuildTarget) -> None:
    assert {locked.name for locked in read_lock_file(target.lock) if locked.file.endswith("-any.whl")} >= PURE_WHEELS


def test_pruning_keeps_only_the_files_in_use_and_the_dependencies_built_here(tmp_path: Path) -> None:
    hashes, earlier = {}, Wheelhouse(tmp_path / "cache", print)
    for name in ("used", "unused", "compiled"):
        (tmp_path / name).write_text(name)
        hashes[name] = earlier.store(tmp_path / name)
    earlier.record_build("inputs", tmp_path / "compiled")
    (tmp_path / "cache/tools-3.9.2-0123").mkdir()

    wheelhouse = Wheelhouse(tmp_path / "cache", print)
    wheelhouse.path(hashes["used"])
    wheelhouse.prune()

    assert {file.name for file in tmp_path.glob("cache/files/*/*")} == {"used", "compiled"}
    assert not list(tmp_path.glob("cache/tools-*"))


def test_etcd3_is_locked_at_0_12_and_built_from_source() -> None:
    assert {
        (locked.version, locked.build)
        for target in ALL_TARGETS
        for locked in read_lock_file(target.lock)
        if locked.name == "etcd3"
    } == {("0.12.0", "pure")}


def test_line_of_a_lock_file_can_be_written_and_parsed_back() -> None:
    for requirement in (
        Requirement("etcd3", "0.12.0", SHA, ("etcd",), "etcd3-0.12.0.tar.gz", "pure"),
        Requirement("pyroute2.minimal", "0.9.7", SHA, ("agent", "etcd"), "pyroute2_minimal-0.9.7-py3-none-any.whl"),
    ):
        assert read_lock(format_line(requirement), "lock") == [requirement]


def test_pins_are_parsed_from_uv_output() -> None:
    text = (
        "greenlet==3.5 ; python_full_version < '3.14' and platform_machine == 'x86_64' \\\n"
        f"    --hash=sha256:{SHA} \\\n"
        f"    --hash=sha256:{SHA[::-1]}\n"
        f"idna==3.1 \\\n    --hash=sha256:{SHA}\n"
    )
    greenlet, idna = read_pins(text)
    assert (greenlet.name, greenlet.version, len(greenlet.hashes)) == ("greenlet", "3.5", 2)
    assert idna == Pin("idna", "3.1", "", (f"sha256:{SHA}",))
    assert [greenlet.applies_to(BuildTarget(platform, "3.11")) for platform in PLATFORMS] == [True, False, False]


def test_unpinned_requirement_is_refused() -> None:
    with pytest.raises(Refused, match="idna>=3"):
        read_pins("idna>=3\n")


def test_environment_markers_describe_the_target_not_the_build_machine() -> None:
    assert environment(BuildTarget("armv7l", "3.13")) == {
        **environment(BuildTarget("armv7l", "3.13")),
        "platform_machine": "armv7l",
        "python_version": "3.13",
        "sys_platform": "linux",
    }


@pytest.mark.parametrize(
    ("wheels", "glibc"),
    [
        (["a-1-py3-none-any.whl"], (2, 0)),
        (["a-1-cp311-cp311-manylinux2014_aarch64.manylinux_2_17_aarch64.whl"], (2, 17)),
        # A wheel with several manylinux tags works from the oldest glibc version among them.
        (["a-1-cp311-cp311-manylinux_2_27_x86_64.manylinux_2_28_x86_64.whl"], (2, 27)),
        (["a-1-cp36-abi3-manylinux2010_x86_64.whl", "b-1-cp39-abi3-manylinux_2_34_x86_64.whl"], (2, 34)),
        # A wheel that we compile ourselves has no glibc version in its name. It is built for Debian 12's.
        (["a-1-cp311-cp311-linux_armv7l.whl"], (2, 36)),
        (["a-1-cp36-abi3-linux_armv7l.whl"], (2, 36)),
    ],
)
def test_required_glibc_is_derived_from_wheel_tags(wheels: list[str], glibc: tuple[int, int]) -> None:
    assert needed_glibc(wheels) == glibc


def test_abi3_wheel_compiled_for_older_python_is_reused_for_newer(tmp_path: Path) -> None:
    """Without this reuse, two build targets would have different wheels with the same file name.

    A release can hold only one of them, so the lock file of the other target would require a missing wheel.
    """
    wheelhouse = Wheelhouse(tmp_path / "cache", lambda text: None)
    old, new = BuildTarget("armv7l", "3.11"), BuildTarget("armv7l", "3.13")

    def compiled(name: str, target: BuildTarget, wheel: str) -> tuple[Requirement, Path]:
        source = Requirement(name, "1", sha256(name.encode()).hexdigest(), ("agent",), f"{name}-1.tar.gz", "compile")
        (tmp_path / wheel).write_text(f"{name} {target}")
        wheelhouse.record_build(build_name(source, target), tmp_path / wheel)
        return source, tmp_path / wheel

    psutil, _ = compiled("psutil", new, "psutil-1-cp36-abi3-linux_armv7l.whl")
    assert compiled_wheel(wheelhouse, psutil, old) is None
    newer = compiled_wheel(wheelhouse, psutil, new)
    assert newer is not None
    assert newer.read_text() == "psutil armv7l-cp313"
    compiled("psutil", old, "psutil-1-cp36-abi3-linux_armv7l.whl")
    assert compiled_wheel(wheelhouse, psutil, old) == (both := compiled_wheel(wheelhouse, psutil, new))
    assert both is not None
    assert both.read_text() == "psutil armv7l-cp311"

    msgspec, _ = compiled("msgspec", old, "msgspec-1-cp311-cp311-linux_armv7l.whl")
    assert compiled_wheel(wheelhouse, msgspec, old) is not None
    assert compiled_wheel(wheelhouse, msgspec, new) is None


def test_exactly_the_packages_without_a_wheel_have_a_recipe() -> None:
    locks = (locked for target in ALL_TARGETS for locked in read_lock_file(target.lock))
    assert {locked.name for locked in locks if locked.build == "compile"} == set(EXTENSIONS)


@pytest.mark.parametrize("target", targets(["armv7l"], PYTHONS), ids=str)
def test_32_bit_agent_needs_no_published_armv7_wheel(target: BuildTarget) -> None:
    """A Pi Zero could not run one."""
    agent = [locked for locked in read_lock_file(target.lock) if "agent" in locked.parts]
    assert [locked.file for locked in agent if not locked.build and not locked.file.endswith("-any.whl")] == []


def test_pip_is_not_asked_for_wheels_that_debian_12_cannot_load() -> None:
    options = BuildTarget("aarch64", "3.11").pip_options()
    assert "manylinux_2_36_aarch64" in options
    assert "manylinux_2_37_aarch64" not in options
    assert options[:4] == ["--implementation", "cp", "--python-version", "3.11"]
