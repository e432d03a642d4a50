"""Builds and caches the Go programs that the lab runs: Tailscale, its control server, flannel and etcd."""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Final

from build_cache import cached, user_cache
from vagus_lab.harness.namespaces import LabError

VERSION: Final = "v1.102.5"
# The Go version to download if the installed Go is too old for our go.mod files.
GO: Final = "1.27.5"
# Tailscale is built without these features, so that it contacts no cloud metadata service, captive portal check or log
# server.
_OMITTED_FEATURES: Final = ("cloud", "captiveportal", "clientupdate", "portmapper", "logtail", "netlog", "aws", "kube")


def programs() -> Path:
    """Return the folder with tailscale, tailscaled and control. Building them on first use takes some minutes."""
    return build(Path(__file__).with_name("control"), f"tailscale-{VERSION}", "tailscale", "tailscaled")


def build(module: Path, label: str = "", *tailscale_programs: str) -> Path:
    """Build one of our Go modules and the named Tailscale programs if needed, and return their cache folder."""

    def compile_into(folder: Path) -> None:
        folder.mkdir()
        # Build at low priority, because other tests may be running.
        go = ("nice", "-n", "19", "env", *_go())
        tags = ",".join(f"ts_omit_{part}" for part in _OMITTED_FEATURES)
        if packages := [f"tailscale.com/cmd/{name}@{VERSION}" for name in tailscale_programs]:
            _run(*go, "install", "-tags", tags, *packages, cwd=folder, GOBIN=str(folder))
        _run(*go, "build", "-buildvcs=false", "-tags", tags, "-o", str(folder / module.name), ".", cwd=module)

    digest = hashlib.sha256(b"".join(file.read_bytes() for file in sorted(module.iterdir()))).hexdigest()
    return cached(user_cache("vagus-tests") / f"go-{label or module.name}-{digest[:12]}", compile_into)


def _go() -> tuple[str, str]:
    """Return a GOTOOLCHAIN assignment and the path of `go`. Use the installed Go if it is new enough.

    Otherwise use the version in `GO`. Go 1.21 and later download it themselves. For an older Go, such as Debian 12's,
    this function downloads it.
    """
    go = shutil.which("go")
    if go is None:
        raise LabError("this test builds Tailscale from source: apt-get install golang-go")
    version, architecture = _run(go, "env", "GOVERSION", "GOARCH").splitlines()
    if _series(version) >= _series(GO):
        return "GOTOOLCHAIN=local", go
    if _series(version) >= [1, 21]:
        return f"GOTOOLCHAIN=go{GO}", go
    toolchain = f"golang.org/toolchain@v0.0.1-go{GO}.linux-{architecture}"
    folder = Path(json.loads(_run(go, "mod", "download", "-json", toolchain))["Dir"])
    # Go's module cache stores files without the executable bit.
    for program in (*folder.glob("bin/*"), *folder.glob("pkg/tool/*/*")):
        program.chmod(0o755)
    return "GOTOOLCHAIN=local", str(folder / "bin/go")


def _series(version: str) -> list[int]:
    return [int(part) for part in re.findall(r"\d+", version)[:2]]


def _run(*command: str, cwd: Path | None = None, **environment: str) -> str:
    """Run a command and return its standard output. If it fails, raise `LabError` with the end of all its output."""
    result = subprocess.run(command, cwd=cwd, env=os.environ | environment, capture_output=True, text=True, check=False)
    if result.returncode:
        raise LabError(f"{' '.join(command)} failed:\n{(result.stdout + result.stderr)[-3000:]}")
    return result.stdout
