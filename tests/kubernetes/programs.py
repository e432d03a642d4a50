"""Installs the Kubernetes programs from conda-forge, because Debian does not package them."""

from __future__ import annotations

import asyncio
import fcntl
import os
from pathlib import Path
from typing import Final

from vagus_lab.harness.namespaces import LabError

VERSION: Final = "1.34.3"


def programs() -> Path:
    """Return the folder with kube-apiserver, kube-controller-manager and kube-proxy.

    The first call installs 500 MB.
    """
    caches = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "vagus-tests"
    caches.mkdir(parents=True, exist_ok=True)
    prefix = caches / f"kubernetes-{VERSION}"
    with (caches / f"{prefix.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (prefix / "complete").exists():
            asyncio.run(_install(prefix, caches / "conda"))
            (prefix / "complete").touch()
    return prefix / "bin"


async def _install(prefix: Path, downloads: Path) -> None:
    try:
        import rattler
    except ImportError:
        raise LabError("py-rattler is missing: scripts/test kubernetes installs it") from None
    packages = await rattler.solve(
        ["conda-forge"],
        [f"kubernetes-server={VERSION}"],
        gateway=rattler.Gateway(downloads / "index"),
        virtual_packages=rattler.VirtualPackage.detect(),
    )
    await rattler.install(packages, prefix, cache_dir=downloads / "packages", show_progress=False)
