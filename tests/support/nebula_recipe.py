"""Sets up Debian 13's Nebula from the text of docs/recipes/nebula.md."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from typing import Final

import yaml

from base_root import unpacked
from support.sources import REPOSITORY
from vagus_lab.harness.hosts import LabHost

_RECIPE: Final = (REPOSITORY / "docs/recipes/nebula.md").read_text()
NETWORK: Final = "10.88.0.0/24"
PORT: Final = 4242
# The lines that the recipe adds to Nebula's systemd unit.
UNIT_LINES: Final = re.findall(r"^ +(ExecStart.*)", _RECIPE, re.MULTILINE)


def package_files() -> Path:
    return unpacked("trixie", "nebula")


def address(host: LabHost) -> str:
    return f"10.88.0.{host.number}"


def config(host: LabHost, peer: LabHost, lighthouse: LabHost) -> str:
    """Sign the host's certificate, and return a config.yml that contains it."""
    folder, programs = lighthouse.directory, package_files() / "usr/bin"
    [sign] = re.findall(r"^nebula-cert sign -name tokyo.*", _RECIPE, re.MULTILINE)
    [example] = re.findall(r"```yaml\n(.*?)```", _RECIPE, re.DOTALL)
    values = {"tokyo": host.name, "10.99.0.1": host.service, "10.99.0.2": peer.service}
    values |= {"10.88.0.1": address(host), "10.88.0.2": address(peer)}
    sign, example = (re.sub("|".join(values), lambda match: values[match[0]], text) for text in (sign, example))
    script = f"[ -e ca.crt ] || nebula-cert ca -name lab; {sign}"
    subprocess.run(["/bin/sh", "-ec", script], cwd=folder, env={"PATH": str(programs)}, check=True, capture_output=True)

    # The recipe leaves these settings to Nebula's own manual.
    files = {"ca": "ca.crt", "cert": f"{host.name}.crt", "key": f"{host.name}.key"}
    general = {
        "pki": {key: (folder / name).read_text() for key, name in files.items()},
        "listen": {"host": "0.0.0.0", "port": PORT},
        "punchy": {"punch": True},
        "lighthouse": {"am_lighthouse": True} if host is lighthouse else {"hosts": [address(lighthouse)]},
        "static_host_map": {} if host is lighthouse else {address(lighthouse): [f"{lighthouse.underlay}:{PORT}"]},
    }
    return example + yaml.safe_dump(general)
