"""Two workarounds that Python applies only when it runs inside qemu-user.

The first makes netlink sockets bypass the emulator. qemu-user translates netlink messages, and rejects those about
routing rules. No translation is needed, because both processors are little-endian and 64-bit. qemu only translates on
the file descriptor that socket() returned, so the workaround replaces that descriptor with a copy.

The second passes QEMU_CPU to every child process, even to one that gets its own environment. For example,
install-release starts pip that way. Without QEMU_CPU, qemu uses its default CPU model, on which Debian 13 runs ten
times slower.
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
