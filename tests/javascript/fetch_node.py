"""Installs Node.js from conda-forge into the test cache, and prints the folder that contains `node` and `npm`."""

from __future__ import annotations

import sys

import conda_forge
from build_cache import cached, user_cache

prefix = cached(user_cache("vagus-tests") / "nodejs-26", lambda folder: conda_forge.install(folder, "nodejs=26"))
sys.stdout.write(f"{prefix}/bin\n")
