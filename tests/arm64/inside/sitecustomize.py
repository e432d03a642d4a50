"""Passes QEMU_CPU to every child process of a Python inside qemu-user, even to one that gets its own environment.

For example, install-release starts pip that way. Without QEMU_CPU, qemu uses its default CPU model, on which Debian 13
runs ten times slower.
"""

import os
import subprocess

_popen = subprocess.Popen.__init__


def _popen_init(self, *args, env=None, **kwargs):
    core = {name: value for name, value in os.environ.items() if name == "QEMU_CPU"}
    _popen(self, *args, env=None if env is None else {**env, **core}, **kwargs)


subprocess.Popen.__init__ = _popen_init
