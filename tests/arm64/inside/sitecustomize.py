"""Workarounds that Python applies only inside qemu-user.

Netlink sockets bypass the emulator. qemu-user translates netlink messages about links, addresses and routes, but
rejects rules. No translation is needed, because both processors are little-endian and 64-bit. qemu tracks only the file
descriptor that socket() returned, so a copy made with fcntl() escapes it.

Child processes inherit QEMU_CPU even when they get their own environment, as pip does from install-release. On qemu's
default CPU model, Debian 13 runs ten times slower.
"""

import fcntl
import os
import socket
import subprocess

_socket = socket.socket.__init__
_popen = subprocess.Popen.__init__


def _socket_init(self, family=-1, type=-1, proto=-1, fileno=None):
    _socket(self, family, type, proto, fileno)
    if fileno is None and family == socket.AF_NETLINK:
        copy = fcntl.fcntl(self.fileno(), fcntl.F_DUPFD_CLOEXEC, 0)
        os.close(self.detach())
        _socket(self, family, type, proto, copy)


def _popen_init(self, *args, env=None, **kwargs):
    core = {name: value for name, value in os.environ.items() if name == "QEMU_CPU"}
    _popen(self, *args, env=None if env is None else {**env, **core}, **kwargs)


socket.socket.__init__ = _socket_init
subprocess.Popen.__init__ = _popen_init
