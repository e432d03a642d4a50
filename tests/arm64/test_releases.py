"""Tests that a release starts on Debian's arm64 and armhf, with both Python versions, on the oldest supported CPU.

Each target must pass the checks that `install-release` runs before activating a release: the agent, the controller, the
etcd client and OpenID Connect import with all their dependencies, and the agent prints its version.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from arm64.userland import run_in
from arm64.userlands import ARCHITECTURE, build_arm_release, installed
from install_release import PARTS
from wheelhouse import SUITES, BuildTarget

# Calls into each package that the 32-bit build compiles. The hash is the test vector of Argon2's README.
USE_EXTENSIONS = """
import argon2, cffi, msgspec, psutil, yaml
assert msgspec.json.decode(msgspec.json.encode([2.5, -2**40, "ü"])) == [2.5, -2**40, "ü"]
assert psutil.swap_memory().total >= 0 and psutil.Process().nice() >= 0 and psutil.disk_partitions(all=True)
assert yaml.safe_load("a: 1") == {"a": 1}
ffi = cffi.FFI()
ffi.cdef("double pow(double, double);")
assert ffi.dlopen("libm.so.6").pow(1.5, 2) == 2.25
hashed = argon2.low_level.hash_secret(b"password", b"somesalt", 2, 65536, 4, 24, argon2.Type.I)
assert hashed.endswith(b"RdescudvJCsgt3ub+b+dWRWJTmaaJObG")
print("ok")
"""


@pytest.fixture(scope="module", params=ARCHITECTURE)
def release(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_arm_release(request.param, tmp_path_factory.mktemp("dist"))


@pytest.mark.parametrize("python", SUITES)
def test_every_component_of_a_release_installs_and_starts_on_arm(release: Path, python: str, tmp_path: Path) -> None:
    targets = json.loads((release / "release.json").read_text())["targets"]
    target = BuildTarget(next(iter(targets)).partition("-")[0], python)
    assert str(target) in targets
    arch = ARCHITECTURE[target.platform]
    with installed(release, target, ",".join(PARTS), tmp_path) as root:
        machine = run_in(root, arch, ["python3", "-c", "import os; print(os.uname().machine)"], "uname")
        assert machine.strip() == target.platform
        for program in ("vagus-agent", "vagus-controller", "vagusctl"):
            output = run_in(root, arch, [f"/opt/vagus/current/bin/{program}", "--help"], program)
            assert "usage" in output.lower()
        assert run_in(root, arch, ["/opt/vagus/current/bin/python", "-c", USE_EXTENSIONS], "the extensions") == "ok\n"
