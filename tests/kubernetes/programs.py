"""Installs the Kubernetes programs from conda-forge, because Debian does not package them."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Final

from build_cache import cached, user_cache
from vagus_lab.harness.namespaces import LabError

VERSION: Final = "1.34.3"


def programs() -> Path:
    """Return the folder with kube-apiserver, kube-controller-manager and kube-proxy.

    The first call installs 500 MB.
    """
    entry = user_cache("vagus-tests") / f"conda-kubernetes-{VERSION}"
    return cached(entry, lambda prefix: asyncio.run(_install(prefix, prefix.with_name("downloads")))) / "bin"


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
