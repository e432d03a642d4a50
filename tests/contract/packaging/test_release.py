"""Builds real releases of this tree and tests installing, switching, extending and repairing them."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

import install_release
from build_release import build
from support.git_commands import git
from support.sources import REPOSITORY, ROOTS
from vagus_agent.upgrade import UpgradeError
from vagus_agent.upgrade.installation import Installation
from vagus_controller.core.detect.quorum.detector import QuorumDetector
from vagus_controller.models.records import Severity
from vagus_lab.offline.messages import FleetHarness
from vagus_protocol.messages import Etcd
from wheelhouse import PYTHONS, BuildTarget, Wheelhouse, default_cache, sha256_of, targets

NODE = install_release.this_node()
TARGET = BuildTarget(NODE.platform, NODE.python)
AGENT = ("--parts", "agent")
FIRST_INSTALL = {"changed": True, "version": "1.0", "active": "1.0", "previous": None}


def make_wheelhouse() -> Wheelhouse:
    return Wheelhouse(default_cache(), lambda text: None)


def copy_source_tree(folder: Path, version: str, *, broken: bool = False) -> Path:
    """Copy the source tree and set its version. If `broken` is set, the agent fails on import."""
    ignore = shutil.ignore_patterns("__pycache__", "*.pyc")
    for name in (*ROOTS, "packaging"):
        shutil.copytree(REPOSITORY / name, folder / name, ignore=ignore)
    for name in ("pyproject.toml", "LICENSE"):
        shutil.copy(REPOSITORY / name, folder / name)
    version_file = folder / "common/vagus_protocol/__init__.py"
    lines = version_file.read_text().splitlines()
    version_file.write_text(
        "\n".join([line for line in lines if "__version__" not in line] + [f'__version__ = "{version}"', ""])
    )
    if broken:
        (folder / "agent/vagus_agent/daemon.py").write_text("raise ImportError('a part is missing')\n")
    return folder


@pytest.fixture(scope="module")
def releases(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """Build the releases 1.0, 2.0 and 3.0, keyed by version. The agent of 3.0 fails on import."""
    folder = tmp_path_factory.mktemp("releases")
    built = {}
    for version in ("1.0", "2.0", "3.0"):
        source = copy_source_tree(folder / f"source-{version}", version, broken=version == "3.0")
        built[version] = build(make_wheelhouse(), source, folder, [TARGET])
    return built


@pytest.fixture(scope="module")
def install_path(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the installation path that all tests share, because a virtual environment cannot be relocated."""
    return tmp_path_factory.mktemp("place") / "opt"


@pytest.fixture
def root(install_path: Path) -> Iterator[Path]:
    yield install_path
    shutil.rmtree(install_path, ignore_errors=True)


@pytest.fixture(scope="module")
def template_install(releases: dict[str, Path], install_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Install and activate the agent of release 1.0 once, as a template for tests to copy."""
    assert install(install_path, releases["1.0"], *AGENT, "--activate") == FIRST_INSTALL
    return install_path.rename(tmp_path_factory.mktemp("first") / "opt")


@pytest.fixture
def installed(template_install: Path, root: Path) -> None:
    """Make the agent of release 1.0 the active installation in `root`."""
    subprocess.run(["cp", "--archive", template_install, root], check=True, timeout=60)


def run(root: Path, release: Path | None, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run `install-release` as a node does.

    The environment names an unreachable package index and sets other pip and Python variables that must be ignored.
    """
    program = release or REPOSITORY
    script = program / "install-release" if release else REPOSITORY / "packaging/release/install_release.py"
    command = [sys.executable, str(script), "--root", str(root), *arguments]
    if release is not None:
        command += ["--release", str(release)]
    misleading = {
        "PIP_INDEX_URL": "http://127.0.0.1:9",
        "PIP_REQUIRE_VIRTUALENV": "1",
        "PIP_TARGET": "/nowhere",
        "PYTHONPATH": "/nowhere",
        "PYTHONDONTWRITEBYTECODE": "1",
        "https_proxy": "http://127.0.0.1:9",
    }
    return subprocess.run(
        command,
        env={**os.environ, **misleading},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
        umask=0o077,
    )


def install(root: Path, release: Path | None, *arguments: str) -> dict[str, Any]:
    """Run `install-release`, assert that it succeeds, and return its one line of JSON."""
    result = run(root, release, *arguments)
    assert result.returncode == 0, result.stderr
    (line,) = result.stdout.splitlines()
    report: dict[str, Any] = json.loads(line)
    return report


def expect_refusal(root: Path, release: Path | None, *arguments: str) -> str:
    result = run(root, release, *arguments)
    assert result.returncode == 1
    assert result.stdout == ""
    assert result.stderr.startswith("install-release: ")
    assert "Traceback" not in result.stderr
    return result.stderr


def active_version(root: Path) -> str:
    command = [str(root / "current/bin/vagus-agent"), "--version"]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout.split()[-1]


@pytest.mark.usefixtures("installed")
def test_two_versions_can_be_installed_activated_and_rolled_back(releases: dict[str, Path], root: Path) -> None:
    assert install(root, releases["1.0"], *AGENT, "--activate") == {**FIRST_INSTALL, "changed": False}
    # Installing without --activate leaves the old version active.
    assert install(root, releases["2.0"], *AGENT)["active"] == "1.0"
    assert active_version(root) == "1.0"
    assert install(root, releases["2.0"], *AGENT, "--activate")["previous"] == "1.0"
    assert active_version(root) == "2.0"
    assert install(root, None, "--rollback")["active"] == "1.0"
    assert active_version(root) == "1.0"
    assert install(root, None, "--keep", "1")["changed"] is True
    assert [release["version"] for release in install(root, None, "--list")["releases"]] == ["1.0"]
    assert active_version(root) == "1.0"


@pytest.mark.usefixtures("installed")
def test_upgrade_after_a_rollback_needs_no_wheel(releases: dict[str, Path], root: Path, tmp_path: Path) -> None:
    bare = shutil.copytree(releases["2.0"], tmp_path / "bare", ignore=shutil.ignore_patterns("*.whl"))
    assert install(root, bare, *AGENT, "--missing")["missing"]
    install(root, releases["2.0"], *AGENT, "--activate")
    install(root, None, "--rollback")

    assert install(root, bare, *AGENT, "--missing")["missing"] == []
    assert install(root, bare, *AGENT, "--activate")["active"] == active_version(root) == "2.0"
    assert install(root, bare, "--parts", "etcd", "--missing")["missing"]
    shutil.rmtree(root / f"releases/2.0/lib/python{NODE.python}/site-packages/msgspec")
    assert install(root, bare, *AGENT, "--missing")["missing"], "a damaged release must be downloaded again"


@pytest.mark.usefixtures("installed")
def test_installed_files_are_world_readable_and_byte_compiled(root: Path) -> None:
    """The agent's user cannot write bytecode itself. The test installs with the strict umask 077."""
    venv = root / "releases/1.0"
    unreadable = [
        path for path in (root, *root.rglob("*")) if not path.is_symlink() and path.stat().st_mode & 0o044 != 0o044
    ]
    assert not unreadable
    package = venv / f"lib/python{NODE.python}/site-packages/vagus_agent"
    sources = {path.stem for path in package.rglob("*.py")}
    assert sources == {path.name.split(".")[0] for path in package.rglob("*.pyc")}


@pytest.mark.usefixtures("installed")
def test_releases_share_identical_files_but_not_damaged_ones(releases: dict[str, Path], root: Path) -> None:
    old, new = (root / f"releases/{version}/lib/python{NODE.python}/site-packages" for version in ("1.0", "2.0"))
    damaged = old / "paho/mqtt/client.py"
    damaged.write_bytes(bytes(damaged.stat().st_size))
    install(root, releases["2.0"], *AGENT, "--activate")

    files = [file for file in new.rglob("*") if file.is_file()]
    own = [file for file in files if file.stat().st_nlink == 1]
    assert sum(file.stat().st_size for file in own) < sum(file.stat().st_size for file in files) / 10
    assert new / "paho/mqtt/client.py" in own

    install(root, None, "--remove", "1.0")
    # Python must accept all bytecode, although the sources now have the timestamps of the other release.
    command = [root / "current/bin/python", "-I", "-v", "-c", "import vagus_agent.daemon"]
    log = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stderr
    loaded = [line for line in log.splitlines() if line.startswith("# code object from") and "site-packages" in line]
    assert loaded
    assert [line for line in loaded if not line.endswith(".pyc'")] == []


@pytest.mark.usefixtures("installed")
def test_agent_installed_without_etcd_support_explains_how_to_add_it(
    releases: dict[str, Path], root: Path, tmp_path: Path
) -> None:
    def run_program(*command: str) -> subprocess.CompletedProcess[str]:
        result = subprocess.run(
            [str(root / "current/bin" / command[0]), *command[1:]],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert "Traceback" not in result.stderr
        return result

    settings = tmp_path / "agent.toml"
    example = run_program("vagus-agent", "example", "agent.toml").stdout
    settings.write_text(example.replace("# [etcd]\n# endpoint", "[etcd]\nendpoint"))
    checked = run_program("vagus-agent", "check-config", "--no-files", "--config", str(settings))
    assert checked.returncode == 0, checked.stderr
    assert "note: etcd: this node's member cannot be monitored: etcd3 cannot be imported" in checked.stderr
    # Agents installed without etcd support cannot see the quorum. The controller must then call it unknown, not lost.
    imports = (
        "import msgspec; from vagus_agent.config import EtcdConfig; from vagus_agent.collectors.etcd import EtcdProbe\n"
    )
    probed = run_program(
        "python", "-c", imports + "print(msgspec.json.encode(EtcdProbe(EtcdConfig()).probe_once()).decode())"
    )
    harness = FleetHarness("a", "b", "c")
    for name in harness.names:
        harness.report(name, etcd=msgspec.json.decode(probed.stdout, type=Etcd))
    verdict = QuorumDetector(harness.config).evaluate(harness.fleet, harness.now)
    assert (verdict.state, verdict.severity) == ("unknown", Severity.UNKNOWN)
    remedy = checked.stderr.strip().partition("./install-release --release . ")[2]
    assert remedy
    assert remedy in verdict.reason
    assert install(root, releases["1.0"], *remedy.split())["changed"] is True
    assert run_program("vagus-agent", "check-config", "--no-files", "--config", str(settings)).stderr == ""


class OfferedFiles:
    """Serves a release folder by file name, as a controller does. The files that start with `forged` are changed."""

    def __init__(self, folder: Path, forged: str = "-") -> None:
        self.folder, self.forged, self.fetched = folder, forged, set()

    def fetch(self, name: str, _sha256: str) -> bytes:
        self.fetched.add(Path(name).name.partition("-")[0])
        return (self.folder / name).read_bytes() + b"x" * Path(name).name.startswith(self.forged)


@pytest.mark.usefixtures("installed")
def test_etcd_client_is_added_only_from_files_that_the_installed_release_lists(
    releases: dict[str, Path], root: Path
) -> None:
    """The controller already offers the next release, which has the same libraries."""
    node, packages = Installation(print, root), root / f"current/lib/python{NODE.python}/site-packages"
    with pytest.raises(UpgradeError, match=r"grpcio.* does not match SHA256SUMS"):
        node.add_etcd(source := OfferedFiles(releases["2.0"], forged="grpcio"))
    assert source.fetched == {"etcd3", "grpcio", "pip", "protobuf", "six", "tenacity"}
    assert not (packages / "etcd3").exists()

    assert node.add_etcd(source := OfferedFiles(releases["2.0"]))
    assert source.fetched == {"grpcio"}
    assert install(root, None, "--list")["releases"] == [{"version": "1.0", "whole": True, "parts": ["agent", "etcd"]}]
    assert not node.add_etcd(source := OfferedFiles(releases["2.0"]))
    assert (source.fetched, list(root.glob("download/*"))) == (set(), [])


@pytest.mark.usefixtures("installed")
def test_controller_can_be_added_later_to_an_installation_of_only_the_agent(
    releases: dict[str, Path], root: Path
) -> None:
    packages = root / f"releases/1.0/lib/python{NODE.python}/site-packages"
    assert {"msgspec", "psutil", "paho", "pyroute2"} <= {path.name for path in packages.iterdir()}
    assert not (packages / "litestar").exists()
    assert not (packages / "grpc").exists()
    assert not (packages / "vagus_controller/core").exists()
    assert "vagus-broker.service" in install_release.Tree(root).shipped("1.0")
    for program in ("vagus-controller", "vagusctl"):
        refused = subprocess.run([root / "current/bin" / program], capture_output=True, timeout=60, check=False)
        assert refused.stderr.endswith(b"--parts controller\n")
    before = (packages / "msgspec/__init__.py").stat().st_ino
    assert install(root, releases["1.0"])["changed"] is True
    assert (packages / "msgspec/__init__.py").stat().st_ino == before, "the running agent's files must not change"
    assert list(packages.glob("vagus_controller/__pycache__/daemon.*.pyc"))
    (listed,) = install(root, None, "--list")["releases"]
    assert listed == {"version": "1.0", "whole": True, "parts": ["agent", "etcd", "controller", "oidc"]}
    for program in ("vagus-controller", "vagusctl"):
        subprocess.run([root / "current/bin" / program, "--help"], capture_output=True, timeout=60, check=True)
    # Asking for only the agent again does not remove the controller.
    assert install(root, releases["1.0"], *AGENT)["changed"] is False


def test_a_tampered_wheel_is_refused_and_nothing_is_changed(
    releases: dict[str, Path], root: Path, tmp_path: Path
) -> None:
    shutil.copytree(releases["1.0"], tmp_path / "copy")
    (wheel,) = (tmp_path / "copy/wheels/any").glob("paho*")
    with wheel.open("r+b") as file:
        file.seek(1000)
        file.write(b"x")
    assert wheel.name in expect_refusal(root, tmp_path / "copy", *AGENT)
    assert not (root / "releases").exists()


def test_tampered_wheel_is_refused_even_with_updated_checksum_file(
    releases: dict[str, Path], root: Path, tmp_path: Path
) -> None:
    copy = tmp_path / "copy"
    shutil.copytree(releases["1.0"], copy)
    (wheel,) = (copy / "wheels/any").glob("paho*")
    before = sha256_of(wheel)
    with wheel.open("ab") as file:
        file.write(b"x")
    sums = copy / "SHA256SUMS"
    sums.write_text(sums.read_text().replace(before, sha256_of(wheel)))
    assert "paho-mqtt" in expect_refusal(root, copy, *AGENT)
    assert not (root / "releases").exists()


@pytest.mark.usefixtures("installed")
def test_release_is_not_activated_if_its_agent_fails_on_import(releases: dict[str, Path], root: Path) -> None:
    error = expect_refusal(root, releases["3.0"], *AGENT, "--activate")
    assert error == "install-release: release 3.0 does not start on this node: ImportError: a part is missing\n"
    assert active_version(root) == "1.0"
    assert "is incomplete" in expect_refusal(root, None, "--activate", "3.0")


# Points at which the test kills `install-release`, during or after `create_venv()`.
STAGES = {
    "after the environment": "module.install_wheels = die",
    "after pip": "module.startup_error = die",
    "before the record": "module.os.sync = die",
    "at the record": "module.Path.replace = die",
}


@pytest.mark.usefixtures("installed")
def test_interrupted_installation_stays_inactive_and_completes_when_run_again(
    releases: dict[str, Path], root: Path
) -> None:
    """Each run starts from the leftovers of the previous run, which was killed one stage earlier."""
    arguments = ["--root", str(root), "--release", str(releases["2.0"]), *AGENT, "--activate"]
    for stage in STAGES.values():
        program = f"""
import os, signal, sys
sys.path.insert(0, {str(REPOSITORY / "packaging/release")!r})
import install_release as module
die = lambda *_, **__: os.kill(os.getpid(), signal.SIGKILL)
{stage}
sys.exit(module.main(sys.argv[1:]))
"""
        command = [sys.executable, "-c", program, *arguments]
        killed = subprocess.run(command, capture_output=True, timeout=300, check=False)
        assert killed.returncode == -signal.SIGKILL
        assert active_version(root) == "1.0"
        assert "is incomplete" in expect_refusal(root, None, "--activate", "2.0")
    assert install(root, releases["2.0"], *AGENT, "--activate") == {
        "changed": True,
        "version": "2.0",
        "active": "2.0",
        "previous": "1.0",
    }
    assert active_version(root) == "2.0"


@pytest.mark.usefixtures("installed")
def test_installer_refuses_to_replace_the_active_version_with_different_files(
    releases: dict[str, Path], root: Path, tmp_path: Path
) -> None:
    source = copy_source_tree(tmp_path / "source", "1.0")
    (source / "agent/vagus_agent/extra.py").write_text("CHANGED = True\n")
    other = build(make_wheelhouse(), source, tmp_path, [TARGET])
    assert "installed from different files (vagus)" in expect_refusal(root, other, *AGENT)
    # After 2.0 has been activated, version 1.0 is no longer in use. The modified build of 1.0 may then replace it.
    install(root, releases["2.0"], *AGENT, "--activate")
    assert install(root, other, *AGENT)["changed"] is True
    assert (root / f"releases/1.0/lib/python{NODE.python}/site-packages/vagus_agent/extra.py").exists()


@pytest.mark.usefixtures("installed")
def test_virtual_environment_is_rebuilt_when_its_python_is_gone(releases: dict[str, Path], root: Path) -> None:
    """A system upgrade can remove the interpreter that the environment links to."""
    python = root / "releases/1.0/bin/python"
    python.unlink()
    python.symlink_to("/nowhere/python3")
    assert "does not start" in expect_refusal(root, None, "--activate", "1.0")
    assert install(root, releases["1.0"], *AGENT, "--activate")["changed"] is True
    assert active_version(root) == "1.0"


def test_installation_includes_packages_for_newer_python_versions(root: Path, tmp_path: Path) -> None:
    """This only checks that the packages are there. tests/ansible/test_system_upgrade.py also runs them."""
    wanted = targets([NODE.platform], PYTHONS[PYTHONS.index(NODE.python) :])
    release = build(make_wheelhouse(), copy_source_tree(tmp_path / "source", "1.0"), tmp_path, wanted)
    # Like a node, fetch only the files that the installer asks for.
    fetched, missing = tmp_path / "fetched", ["SHA256SUMS", "install-release", "release.json"]
    while missing:
        for name in missing:
            (fetched / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(release / name, fetched / name)
        missing = install(root, fetched, *AGENT, "--missing")["missing"]
    assert not list(fetched.glob("wheels/*/grpcio*"))
    assert install(root, fetched, *AGENT, "--activate") == FIRST_INSTALL
    assert install(root, fetched, *AGENT)["changed"] is False
    assert sum(file.stat().st_size for file in fetched.rglob("*")) < 8.5e6
    usage = subprocess.run(["du", "-sB1", root], capture_output=True, timeout=60, check=True)
    assert int(usage.stdout.split()[0]) < 30e6
    Installation(print, root).add_etcd(OfferedFiles(release))
    # Debian 12 can only be upgraded to Debian 13.
    newer = ["3.13"] if NODE.python == "3.11" else [target.python for target in wanted[1:]]
    assert sorted(path.name for path in root.glob("releases/1.0/lib/*")) == [
        f"python{v}" for v in (NODE.python, *newer)
    ]
    for python in newer:
        packages = root / f"releases/1.0/lib/python{python}/site-packages"
        assert list(packages.glob(f"msgspec/_core.cpython-{python.replace('.', '')}-*.so"))
        assert list(packages.glob("grpc/_cython/cygrpc.*.so"))
        assert not (packages / "vagus_agent").exists()
        assert Path((packages / "vagus.pth").read_text().splitlines()[0], "vagus_agent").is_dir()


def test_release_build_is_byte_for_byte_reproducible(releases: dict[str, Path], tmp_path: Path) -> None:
    """The directory, the time and the umask must not affect the result."""
    old = os.umask(0o077)
    try:
        source = copy_source_tree(tmp_path / "elsewhere", "1.0")
        rebuilt = build(make_wheelhouse(), source, tmp_path, [TARGET])
    finally:
        os.umask(old)
    assert (rebuilt / "SHA256SUMS").read_bytes() == (releases["1.0"] / "SHA256SUMS").read_bytes()
    modes = {path.name: oct(path.stat().st_mode) for path in rebuilt.iterdir()}
    assert modes == {path.name: oct(path.stat().st_mode) for path in releases["1.0"].iterdir()}


@pytest.mark.usefixtures("installed")
def test_each_commit_of_a_clone_can_be_installed_over_another_and_rolled_back(root: Path, tmp_path: Path) -> None:
    clone, versions = copy_source_tree(tmp_path / "clone", "1.0"), []
    git(clone, "init")
    git(clone, "add", ".")
    for message in ("First", "Second"):
        git(clone, "commit", "--allow-empty", "-m", message)
        versions.append(f"1.0+g{git(clone, 'rev-parse', 'HEAD')[:7]}")
        release = build(make_wheelhouse(), clone, tmp_path / "dist", [TARGET])
        install(root, release, *AGENT, "--activate")
        assert active_version(root) == versions[-1]
    assert [folder.name for folder in (tmp_path / "dist").iterdir()] == ["vagus-1.0"]
    install(root, None, "--rollback")
    assert active_version(root) == versions[0]


def test_release_contains_systemd_units_and_example_settings(releases: dict[str, Path]) -> None:
    files = {name: {file.name for file in (releases["1.0"] / name).iterdir()} for name in ("systemd", "examples")}
    assert files == {
        "systemd": {
            *("vagus-agent.service", "vagus-controller.service", "vagus-broker.service", "vagus-address@.service"),
            *("backoff.conf", "k3s.conf", "kubeadm.conf", "wg-endpoints@.service", "vagus-tunnel.service"),
            *("vagus-provision.path", "vagus-provision.service", "vagus-upgrade.service"),
            *("vagus-discover.service", "vagus-discover.timer", "vagus-nftables.service", "vagus-names.service"),
            *("vagus-netmap.socket", "vagus-netmap@.service", "vagus-access.service", "vagus-fallback.service"),
            *("vagus-repair.socket", "vagus-repair@.service", "vagus-workloads.socket", "vagus-workloads@.service"),
            *("vagus-disks.socket", "vagus-disks@.service", "vagus-updates.socket", "vagus-updates@.service"),
        },
        "examples": {"agent.toml", "controller.toml", "mosquitto.conf", "mosquitto.acl", "wg-endpoints"},
    }


def test_lock_file_works_with_plain_pip(releases: dict[str, Path], tmp_path: Path) -> None:
    """Run the pip command that the lock file's header documents."""
    lock = releases["1.0"] / f"locks/{TARGET}.txt"
    command = lock.read_text().splitlines()[1].removeprefix("# pip ").split()
    venv = tmp_path / "venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True, timeout=60)
    # A dry run is enough, because `install-release` already installs from the same lock file.
    pip = [sys.executable, "-m", "pip", f"--python={venv}", *command, "--dry-run", "--report=-", "--quiet"]
    result = subprocess.run(pip, cwd=lock.parent, check=True, capture_output=True, timeout=300)
    assert {"vagus", "litestar", "etcd3"} <= {
        package["metadata"]["name"] for package in json.loads(result.stdout)["install"]
    }
