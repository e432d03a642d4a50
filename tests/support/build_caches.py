"""Builds the root file systems and the Go programs of the default tiers, so that no test has to wait for them."""

from __future__ import annotations

from base_root import SUITES, base_root
from vagus_lab.tailscale.fleet import HERE
from vagus_lab.tailscale.programs import build, programs

if __name__ == "__main__":
    base_root()
    programs()
    build(HERE / "flannel")
    for suite in SUITES:
        base_root(suite)
