"""Builds a container image from Debian's busybox, so that the tests need no registry."""

from __future__ import annotations

import hashlib
import io
import json
import tarfile
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from kubernetes.container_root import ContainerRoot
from vagus_lab.harness.hosts import LabHost
from vagus_lab.polling import until
from vagus_lab.tailscale.flows import PORT

IMAGE: Final = "localhost/busybox:lab"
HTTP_PORT: Final = 7001
# The HTTP server answers this path with the client's address.
CLIENT_PATH: Final = "/cgi-bin/client"
# A container's command that runs the HTTP server, and an echo server for `TcpFlows`.
SERVE: Final = f"httpd -p 0.0.0.0:{HTTP_PORT} -h /www; exec nc -ll -p {PORT} -e /bin/cat"
# The environment variable by which `name_network` finds a container.
NAME_VARIABLE: Final = "LAB_NAME"


def write_image(root: ContainerRoot) -> Path:
    """Write the image in the format of `docker save`. It sleeps by default, so it also works as a pod's pause image."""
    files = {
        "bin/busybox": next(root.files.glob("**/bin/busybox")).read_bytes(),
        f"www{CLIENT_PATH}": b'#!/bin/sh\nprintf "\\r\\n$REMOTE_ADDR"\n',
    }
    layer = _tar(files, {f"bin/{name}": "busybox" for name in ("sh", "cat", "nc", "httpd", "sleep", "date")})
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    config = {"architecture": "amd64", "os": "linux", "rootfs": rootfs, "config": {"Cmd": ["/bin/sleep", "3600"]}}
    manifest = [{"Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"]}]
    parts = {"config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}
    archive = root.host.directory / "image.tar"
    archive.write_bytes(_tar({**parts, "layer.tar": layer}, {}))
    return archive


def name_network(host: LabHost, container: str) -> None:
    """Give the container's network namespace its name, for `TcpFlow.pod`, and wait until its echo server listens."""
    find = f"grep -lzxs {NAME_VARIABLE}={container} /proc/[0-9]*/environ | cut -d/ -f3 | sort -n | head -1"
    pid = until(lambda: host.run(["sh", "-c", find]).stdout, f"a process in {container}").strip()
    host.run(["ip", "netns", "attach", container, pid])
    until(lambda: f":{PORT} " in host.run(["ss", "--net", container, "-ltn"]).stdout, f"the server in {container}")


def _tar(files: Mapping[str, bytes], links: Mapping[str, str]) -> bytes:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.mode, entry.size = 0o755, len(content)
            archive.addfile(entry, io.BytesIO(content))
        for name, target in links.items():
            entry = tarfile.TarInfo(name)
            entry.type, entry.linkname = tarfile.SYMTYPE, target
            archive.addfile(entry)
    return data.getvalue()
