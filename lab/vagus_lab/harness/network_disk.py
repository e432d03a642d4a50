"""A FUSE mount at DIRECTORY that hangs like a switched-off NFS server once the file GONE exists.

It implements only as much of the FUSE protocol (linux/fuse.h) as statfs needs.

    python3 network_disk.py DIRECTORY GONE
"""

import ctypes
import errno
import os
import struct
import sys

INIT, STATFS, GETATTR, FORGET, BATCH_FORGET = 26, 17, 3, 2, 42
REQUEST = struct.Struct("<IIQQ")
BLOCKS, FREE = 1 << 20, 600 << 10


def attributes() -> bytes:
    """Return the attributes of the root directory: world-readable, and cacheable for a minute."""
    times_and_sizes = struct.pack("<6Q3I", 1, 0, 0, 0, 0, 0, 0, 0, 0)
    return struct.pack("<QII", 60, 0, 0) + times_and_sizes + struct.pack("<7I", 0o40755, 2, 0, 0, 0, 4096, 0)


def reply_body(kind: int) -> bytes:
    """Return the reply body for a FUSE request of type `kind`, or b"" if the type is not supported."""
    if kind == INIT:
        return struct.pack("<4I2HI2H", 7, 31, 1 << 16, 0, 12, 10, 1 << 16, 1, 16).ljust(64, b"\0")
    if kind == STATFS:
        return struct.pack("<5Q4I", BLOCKS, FREE, FREE, 1000, 900, 4096, 255, 4096, 0).ljust(80, b"\0")
    return attributes() if kind == GETATTR else b""


def main(directory: str, gone: str) -> None:
    device = os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={device},rootmode=40000,user_id=0,group_id=0,allow_other".encode()
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.mount(b"nas:/export", directory.encode(), b"fuse", 0, options) != 0:
        sys.exit(f"mount: {os.strerror(ctypes.get_errno())}")
    print("mounted", flush=True)
    while True:
        try:
            request = os.read(device, 1 << 20)
        except OSError:
            return  # The file system was unmounted.
        _, kind, number, _ = REQUEST.unpack_from(request)
        if kind in (FORGET, BATCH_FORGET) or os.path.exists(gone):
            continue
        body = reply_body(kind)
        os.write(device, struct.pack("<IiQ", 16 + len(body), 0 if body else -errno.ENOSYS, number) + body)


if __name__ == "__main__":
    main(*sys.argv[1:])
