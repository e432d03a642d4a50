"""A booted Debian 13 host with Docker and Compose, and the packages that building the controller's image downloads.

No registry is in reach, so mmdebstrap builds the base image under its real name. In that image, apt and pip use a web
server on the lab's internet.
"""

from __future__ import annotations

import hashlib
import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from base_root import _UNSHARE, BASE_PACKAGES, run_checked
from build_cache import cached, user_cache
from container_host import _NESTED_RUNC, _RUNC
from hosts import BootedHost, Hosts
from playbook_fleet import REPOSITORY
from vagus_lab.harness.hosts import INTERNET, TunnelKey
from vagus_lab.harness.services import require_program
from wheelhouse import LOCKS, Wheelhouse, default_cache

_SUITE: Final = "trixie"
_PACKAGES: Final = ("docker.io", "docker-cli", "docker-compose", "docker-buildx", "git", "curl")
_MIRROR_PORT: Final = 8090
_FILES: Final = {
    _RUNC: _NESTED_RUNC,
    "etc/docker/daemon.json": f'{{"default-runtime": "nested", "runtimes": {{"nested": {{"path": "/{_RUNC}"}}}}}}',
    "etc/systemd/system/docker.service.d/runc.conf": f"[Service]\nEnvironment=DOCKER_BUILDKIT_RUNC_COMMAND=/{_RUNC}\n",
}


class DockerHost(BootedHost):
    slowdown = 3

    def __init__(self, name: str, number: int, fleet: Hosts, keys: Sequence[TunnelKey]) -> None:
        super().__init__(name, number, fleet, keys)
        (self.directory / "base").unlink()
        (self.directory / "base").symlink_to(host_root())
        (self.directory / "docker").mkdir()

    def prepare(self) -> None:
        super().prepare()
        for name, text in _FILES.items():
            self._write_to_disk(name, text)
        (self.directory / "up" / _RUNC).chmod(0o755)

    def _machine_command(self) -> list[str]:
        # Docker's overlays cannot lie on the host's root file system, which is an overlay itself.
        storage = f"--bind={self.directory}/docker:/var/lib/docker"
        return [*super()._machine_command(), "--system-call-filter=add_key keyctl bpf", storage]


def provide_base_image(hosts: Hosts, name: str, folder: Path) -> None:
    """Start the web server with the packages, and give the host `name` the image that the Dockerfile starts from."""
    (folder / "debian").symlink_to(debian_packages())
    (folder / "image.tar").symlink_to(base_image())
    (wheels := folder / "wheels").mkdir()
    # This build fills the cache with the files that the image's build downloads.
    platforms = ("--platform=x86_64", "--platform=aarch64")
    run_checked([REPOSITORY / "scripts/build-release", "--out", folder, *platforms], "scripts/build-release")
    for file in default_cache().glob("files/*/*"):
        if not (wheels / file.name).exists():
            (wheels / file.name).symlink_to(file)
    tools = ("--require-hashes", "--only-binary=:all:", "--python-version=3.13", "-r", LOCKS / "build.txt")
    Wheelhouse(default_cache(), print).pip("download", "-d", wheels, *tools, description="fetching the build tools")
    argv = [sys.executable, "-m", "http.server", "-b", INTERNET, "-d", str(folder), str(_MIRROR_PORT)]
    hosts.internet.spawn(argv, name="mirror")
    [image] = re.findall(r"^FROM (debian:\S+)", _dockerfile(), re.MULTILINE)
    download = f"curl -fsS --retry 20 --retry-connrefused http://{INTERNET}:{_MIRROR_PORT}/image.tar"
    hosts[name].ssh(f"{download} | docker import - {image}")


def host_root() -> Path:
    return _debian("docker-host", "--dpkgopt=force-unsafe-io", f"--include={','.join(BASE_PACKAGES + _PACKAGES)}")


def base_image() -> Path:
    mirror = f"http://{INTERNET}:{_MIRROR_PORT}"
    hooks = (
        f'echo "deb [trusted=yes] {mirror}/debian ./" > "$1/etc/apt/sources.list"',
        f'printf "[global]\\nno-index=1\\nfind-links={mirror}/wheels/\\ntrusted-host={INTERNET}\\n" '
        '> "$1/etc/pip.conf"',
        # Docker's own Debian images have these two settings too.
        'echo force-unsafe-io > "$1/etc/dpkg/dpkg.cfg.d/docker-apt-speedup"',
        'printf "#!/bin/sh\\nexit 101\\n" > "$1/usr/sbin/policy-rc.d"; chmod +x "$1/usr/sbin/policy-rc.d"',
    )
    return _debian("docker-image", "--format=tar", *(f"--customize-hook={hook}" for hook in hooks))


def debian_packages() -> Path:
    """Return an apt repository with the packages that the Dockerfile installs."""
    packages = " ".join(re.findall(r"--no-install-recommends ([\w. -]+\w)", _dockerfile()))
    hooks = (
        f'chroot "$1" apt-get install --download-only --no-install-recommends -qq -y {packages} </dev/null',
        'cd "$1/var/cache/apt/archives"; for file in *.deb; do name=$(echo "$file" | tr % _); '
        'cp "$file" "$1/srv/$name"; '
        'dpkg-deb --field "$file"; printf "Filename: ./%s\\nSize: %s\\nSHA256: %.64s\\n\\n" "$name" '
        '"$(stat -c %s "$file")" "$(sha256sum "$file")"; done > "$1/srv/Packages"',
    )
    return _debian("docker-packages", *(f"--customize-hook={hook}" for hook in hooks)) / "srv"


def _dockerfile() -> str:
    return (REPOSITORY / "packaging/docker/Dockerfile").read_text()


def _debian(name: str, *options: str) -> Path:
    argv = [
        *_UNSHARE,
        require_program("mmdebstrap", "mmdebstrap"),
        "--mode=root",
        "--variant=minbase",
        *options,
        _SUITE,
    ]
    entry = user_cache("vagus-tests") / f"{name}-{_SUITE}-{hashlib.sha256(repr(options).encode()).hexdigest()[:12]}"
    return cached(entry, lambda root: run_checked([*argv, root], f"mmdebstrap of {name}"))
