"""Installs Kubernetes and Home Assistant from conda-forge and PyPI, because Debian does not package them."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import conda_forge
from base_root import run_checked
from build_cache import cached, user_cache

VERSION: Final = "1.34.3"
HOME_ASSISTANT: Final = "2026.12.2"
# Home Assistant would download these at run time, for its MQTT integration.
_MQTT_REQUIREMENTS: Final = ("paho-mqtt==2.1.0", "aiohasupervisor==0.11.0")


def programs() -> Path:
    """Return the folder with kube-apiserver, kube-controller-manager, kube-proxy, kubelet and kubectl."""
    packages = [f"kubernetes-{part}={VERSION}" for part in ("server", "node", "client")]
    entry = user_cache("vagus-tests") / f"conda-kubernetes-cluster-{VERSION}"
    return cached(entry, lambda prefix: conda_forge.install(prefix, *packages)) / "bin"


def home_assistant_python() -> Path:
    """Return an interpreter that can import Home Assistant, which needs a newer Python than Debian has."""

    def build(prefix: Path) -> None:
        conda_forge.install(prefix, "python=3.14", "pip")
        pip = [str(prefix / "bin/python"), "-I", "-m", "pip", "install", "--no-compile", "--no-cache-dir"]
        run_checked([*pip, f"homeassistant=={HOME_ASSISTANT}", *_MQTT_REQUIREMENTS], "installing Home Assistant")

    return cached(user_cache("vagus-tests") / f"conda-home-assistant-{HOME_ASSISTANT}", build) / "bin/python"
