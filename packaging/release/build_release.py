"""Builds dist/vagus-VERSION: everything that a node needs to install this version offline.

  vagus-VERSION/install-release       the installer that a node runs
  vagus-VERSION/SHA256SUMS            checksums of all files
  vagus-VERSION/release.json          version, commit and supported targets
  vagus-VERSION/locks/TARGET.txt      requirements with hashes, one file for each platform and Python
  vagus-VERSION/wheels/any            vagus itself and other platform-independent wheels
  vagus-VERSION/wheels/PLATFORM       platform-specific wheels
  vagus-VERSION/systemd               systemd units
  vagus-VERSION/examples              example settings

VERSION comes from common/vagus_protocol/__init__.py. The release's own version also names the commit (see
source_version.py), but the directory's name does not, so each build replaces the last. Builds are reproducible: the
same commit and locks produce the same bytes.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import lock_development
import lock_release
import source_version
from build_cache import locked
from compile_armv7l import CrossCompiler, require_armv6
from install_release import PARTS, Refused, Requirement
from wheelhouse import (
    LOCKS,
    PLATFORMS,
    PYTHONS,
    BuildTarget,
    Wheelhouse,
    default_cache,
    needed_glibc,
    read_lock_file,
    sha256_of,
    source_epoch,
    targets,
)

SOURCE: Final = Path(__file__).parents[2]


def build(wheelhouse: Wheelhouse, source: Path, out: Path, wanted: Sequence[BuildTarget]) -> Path:
    """Build the release and return its directory. An existing directory is replaced only after the build succeeds."""
    out.mkdir(parents=True, exist_ok=True)
    with locked(out), wheelhouse.in_use():
        return _build(wheelhouse, source, out, wanted)


def _build(wheelhouse: Wheelhouse, source: Path, out: Path, wanted: Sequence[BuildTarget]) -> Path:
    epoch, release_version = source_epoch(source), source_version.release_version(source)
    # Process the oldest Python first, because abi3 wheels compiled for it also work on newer ones.
    locks = {
        target: read_lock_file(target.lock)
        for target in sorted(wanted, key=lambda candidate: PYTHONS.index(candidate.python))
    }
    wheelhouse.prefetch(requirement for lock in locks.values() for requirement in lock)
    files = {target: wheelhouse.fetch(target, lock) for target, lock in locks.items()}
    with wheelhouse.scratch() as scratch:
        compiler = CrossCompiler(wheelhouse, scratch)
        wheels = {target: _collect_wheels(wheelhouse, compiler, target, found) for target, found in files.items()}
    wheelhouse.echo(f"building vagus {release_version}")
    with wheelhouse.scratch() as scratch:
        vagus_wheel = wheelhouse.build(source_version.stamped_source(source, release_version, scratch), epoch)
    version = vagus_wheel.name.split("-")[1]
    final = out / f"vagus-{version.partition('+')[0]}"
    partial = out / f".{final.name}.partial"
    shutil.rmtree(partial, ignore_errors=True)
    for target, target_files in wheels.items():
        _lay_out(partial, target, version, {**target_files, _vagus_requirement(vagus_wheel, version): vagus_wheel})
    manifest = {
        "version": version,
        "commit": source_version.commit(source),
        "targets": {
            str(target): {"glibc": needed_glibc(path.name for path in target_files.values())}
            for target, target_files in wheels.items()
        },
    }
    (partial / "release.json").write_text(json.dumps(manifest, indent=1, sort_keys=True) + "\n")
    shutil.copyfile(source / "packaging/release/install_release.py", partial / "install-release")
    for example in source.glob("*/vagus_*/examples/*"):
        units = (".service", ".path", ".socket", ".timer", "backoff.conf", "k3s.conf", "kubeadm.conf")
        folder = partial / ("systemd" if example.name.endswith(units) else "examples")
        folder.mkdir(exist_ok=True)
        shutil.copyfile(example, folder / example.name)
    _finalize(partial, epoch)
    shutil.rmtree(final, ignore_errors=True)
    partial.replace(final)
    return final


def _collect_wheels(
    wheelhouse: Wheelhouse, compiler: CrossCompiler, target: BuildTarget, files: dict[Requirement, Path]
) -> dict[Requirement, Path]:
    """Return the wheel for each requirement, building those that are available only as source."""
    wheels = {}
    for requirement, path in files.items():
        if requirement.build == "pure":
            wheels[requirement] = wheelhouse.pure_wheel(requirement, path)
        elif requirement.build == "compile":
            if compiled_wheel(wheelhouse, requirement, target) is None:
                wheelhouse.record_build(build_name(requirement, target), compiler.compile(target, requirement, path))
            wheel = compiled_wheel(wheelhouse, requirement, target)
            assert wheel is not None
            wheels[requirement] = wheel
        else:
            wheels[requirement] = path
    if target.platform == "armv7l":
        require_armv6(path for requirement, path in wheels.items() if "agent" in requirement.parts)
    return wheels


def build_name(requirement: Requirement, target: BuildTarget) -> str:
    """Return the name of a compiled wheel in the cache, which changes with the source, the compiler and its options."""
    inputs = (LOCKS / "compile.txt", Path(__file__).with_name("compile_armv7l.py"))
    return "-".join((requirement.sha256, str(target), *(sha256_of(file)[:16] for file in inputs)))


def compiled_wheel(wheelhouse: Wheelhouse, requirement: Requirement, target: BuildTarget) -> Path | None:
    """Return the cached wheel that was compiled for `target`, or None.

    An abi3 wheel that was compiled for an older Python is preferred. A second build for `target` would have the same
    file name, and a release can hold only one of the two.
    """
    for python in PYTHONS[: PYTHONS.index(target.python) + 1]:
        wheel = wheelhouse.built_wheel(build_name(requirement, target._replace(python=python)))
        if wheel is not None and (python == target.python or "-abi3-" in wheel.name):
            return wheel
    return None


def _vagus_requirement(wheel: Path, version: str) -> Requirement:
    return Requirement("vagus", version, sha256_of(wheel), tuple(PARTS), wheel.name)


def _lay_out(folder: Path, target: BuildTarget, version: str, wheels: dict[Requirement, Path]) -> None:
    lines = [
        f"# vagus {version} for {target}. By hand, in a virtual environment, from this folder:",
        "# pip install --no-index --no-deps --require-hashes --find-links ../wheels/any "
        f"--find-links ../wheels/{target.platform} -r {target}.txt",
    ]
    for requirement, path in sorted(wheels.items(), key=lambda item: item[0].name):
        wheel_dir = folder / "wheels" / ("any" if path.name.endswith("-any.whl") else target.platform)
        wheel_dir.mkdir(parents=True, exist_ok=True)
        if not (wheel_dir / path.name).exists():
            shutil.copyfile(path, wheel_dir / path.name)
        line = Requirement(requirement.name, requirement.version, sha256_of(path), requirement.parts, path.name)
        lines.append(lock_release.format_line(line))
    (folder / "locks").mkdir(exist_ok=True)
    (folder / "locks" / f"{target}.txt").write_text("\n".join(lines) + "\n")


def _finalize(folder: Path, epoch: int) -> None:
    """Write SHA256SUMS, and normalize file modes and timestamps to make the build reproducible."""
    files = sorted(path.relative_to(folder) for path in folder.rglob("*") if path.is_file())
    (folder / "SHA256SUMS").write_text("".join(f"{sha256_of(folder / path)}  {path}\n" for path in files))
    for path in (*folder.rglob("*"), folder):
        path.chmod(0o755 if path.is_dir() or path.name == "install-release" else 0o644)
        os.utime(path, (epoch, epoch))


def format_contents(wheelhouse: Wheelhouse, wanted: Sequence[BuildTarget]) -> str:
    """Return a listing of the packages that a release would contain, marking those that still need compiling."""
    lines = []
    for target in wanted:
        lock = read_lock_file(target.lock)
        glibc = needed_glibc(requirement.file for requirement in lock if requirement.build != "pure")
        lines.append(f"{target}: {len(lock)} packages, glibc 2.{glibc[1]} or newer")
        for requirement in lock:
            remark = ""
            if requirement.build == "compile":
                remark = "compiled" if compiled_wheel(wheelhouse, requirement, target) else "to be compiled"
            elif requirement.build == "pure":
                remark = "built here, platform-independent"
            lines.append(
                f"  {requirement.name} {requirement.version}  {requirement.file}{f'  ({remark})' if remark else ''}"
            )
    return "\n".join(lines)


def main(arguments: Sequence[str] | None = None) -> int:
    options = _parser().parse_args(arguments)
    # Exit cleanly on SIGTERM, so that the compiler and other temporary files are deleted.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    wanted = targets(options.platform or PLATFORMS, options.python or PYTHONS)
    wheelhouse = Wheelhouse(options.cache, _echo)
    try:
        if lacking := set(options.platform or ()) - {target.platform for target in wanted}:
            raise Refused(f"{lacking.pop()} has only the Pythons of Debian 12 and 13: --python 3.11 or --python 3.13")
        if options.lock:
            with wheelhouse.in_use():
                lock_release.write(wheelhouse, options.source, targets(PLATFORMS, PYTHONS))
            lock_development.write(wheelhouse, options.source, targets(PLATFORMS, PYTHONS), upgrade=True)
        elif options.lock_development:
            lock_development.write(wheelhouse, options.source, targets(PLATFORMS, PYTHONS), upgrade=False)
        elif options.list:
            sys.stdout.write(format_contents(wheelhouse, wanted) + "\n")
        else:
            release = build(wheelhouse, options.source, options.out, wanted)
            if options.prune_cache:
                wheelhouse.prune()
            _echo(f"{', '.join(map(str, wanted))}; digest for install-release --digest:")
            _echo(sha256_of(release / "SHA256SUMS"))
            sys.stdout.write(f"{release}\n")
    except Refused as refused:
        _echo(str(refused))
        return 1
    return 0


def _echo(text: str) -> None:
    sys.stderr.write(f"build-release: {text}\n")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="scripts/build-release", description=(__doc__ or "").split("\n\n")[0])
    several = "; repeat for several (default: all)"
    parser.add_argument("--platform", action="append", choices=PLATFORMS, help=f"target platform{several}")
    parser.add_argument("--python", action="append", choices=PYTHONS, help=f"target Python version{several}")
    parser.add_argument(
        "--out", type=Path, default=SOURCE / "dist", metavar="DIR", help="output directory (default: dist)"
    )
    parser.add_argument("--source", type=Path, default=SOURCE, metavar="DIR", help="build another vagus source tree")
    parser.add_argument("--cache", type=Path, default=default_cache(), metavar="DIR", help=str(default_cache()))
    parser.add_argument(
        "--compile-armv7l", action="store_true", help="has no effect: armv7l is compiled whenever it is needed"
    )
    parser.add_argument(
        "--prune-cache", action="store_true", help="delete the cached files that this build did not use"
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--list", action="store_true", help="only list what the release would contain")
    mode.add_argument(
        "--lock", action="store_true", help="update the locks to the newest versions that pyproject.toml allows"
    )
    mode.add_argument(
        "--lock-development", action="store_true", help="adapt only the lock of .venv to a changed pyproject.toml"
    )
    return parser


if __name__ == "__main__":
    sys.exit(main())
