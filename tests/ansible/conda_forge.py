"""Installs programs that Debian does not package from conda-forge."""

from __future__ import annotations

import asyncio
from pathlib import Path

from vagus_lab.harness.namespaces import LabError


def install(prefix: Path, *packages: str) -> None:
    asyncio.run(_install(prefix, list(packages)))


async def _install(prefix: Path, packages: list[str]) -> None:
    try:
        import rattler
    except ImportError:
        raise LabError("py-rattler is missing: scripts/test installs it for this tier") from None
    downloads = prefix.with_name("downloads")
    records = await rattler.solve(
        ["conda-forge"],
        packages,
        gateway=rattler.Gateway(downloads / "index"),
        virtual_packages=rattler.VirtualPackage.detect(),
    )
    await rattler.install(records, prefix, cache_dir=downloads / "packages", show_progress=False)
