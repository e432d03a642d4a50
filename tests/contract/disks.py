"""Real file systems that can be made to reject or block writes.

Each is mounted in a private mount namespace that a helper process keeps open. When that process exits, the namespace
disappears, so no mount is left behind.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from contract.netns import check_errno, libc
from vagus_lab.harness.hosts import HERE

T = TypeVar("T")
_CLONE_FS = 0x200


class MountNamespace:
    """A private mount namespace. `path` is where the test process can reach the mounted folder."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        holder = ["unshare", "--mount", "--propagation", "private", "sh", "-c", "echo ready; read end"]
        self._holder = subprocess.Popen(holder, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._holder.stdout is not None
        assert self._holder.stdout.readline() == b"ready\n", "these tests need root"
        self.path = Path(f"/proc/{self._holder.pid}/root{folder}")
        self.command_prefix = ("nsenter", f"--target={self._holder.pid}", "--mount")

    def run(self, *command: str) -> str:
        """Run a command in the mount namespace and return its output."""
        argv = [*self.command_prefix, *command]
        result = subprocess.run(argv, capture_output=True, text=True, timeout=20, check=False)
        assert result.returncode == 0, f"{' '.join(command)}: {result.stderr or result.stdout}"
        return result.stdout.strip()

    def call_inside(self, call: Callable[[], T]) -> T:
        """Run `call` in a thread inside the mount namespace. Threads started by `call` inherit the namespace.

        Use this method for code that resolves symlinks, such as SQLite. Such code cannot reach the folder through
        `path`.
        """

        def enter() -> T:
            # A thread cannot enter a mount namespace while it shares its root and working directory with other threads.
            check_errno(libc.unshare(_CLONE_FS), "unshare")
            with open(f"/proc/{self._holder.pid}/ns/mnt") as namespace:
                check_errno(libc.setns(namespace.fileno(), 0), "setns")
            return call()

        with ThreadPoolExecutor(1) as thread:
            return thread.submit(enter).result()

    def close(self) -> None:
        self._holder.kill()
        self._holder.communicate()


class TmpfsDisk(MountNamespace):
    """A small tmpfs that can be filled or made read-only."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.run("mount", "-t", "tmpfs", "-o", "size=256k", "tmpfs", str(folder))

    def set_read_only(self, enabled: bool) -> None:
        self.run("mount", "-o", f"remount,{'ro' if enabled else 'rw'}", str(self._folder))

    def fill(self) -> None:
        with (self.path / "ballast").open("wb", buffering=0) as ballast:
            try:
                while ballast.write(bytes(4096)):
                    pass
            except OSError:
                return

    def free_space(self) -> None:
        (self.path / "ballast").unlink()


class SdCard(MountNamespace):
    """An ext4 file system that can fail or hang like an SD card."""

    def __init__(self, folder: Path, image: Path) -> None:
        super().__init__(folder)
        with image.open("wb") as file:
            file.truncate(16 << 20)
        subprocess.run(["mkfs.ext4", "-q", "-F", str(image)], check=True, timeout=20)
        # The kernel frees the loop device when its last mount disappears.
        self.run("mount", "-o", "loop,errors=remount-ro", str(image), str(folder))
        self._device = self.run("findmnt", "--noheadings", "--output=SOURCE", str(folder))

    def fail(self) -> None:
        """Trigger a file system error, which makes the disk read-only as an I/O error would."""
        Path(f"/sys/fs/ext4/{Path(self._device).name}/trigger_fs_error").write_text("a test")

    def set_frozen(self, frozen: bool) -> None:
        """Freeze or unfreeze the file system. Writes block while it is frozen."""
        self.run("fsfreeze", "--freeze" if frozen else "--unfreeze", str(self._folder))


class HungNetworkDisk(MountNamespace):
    """A network file system whose server is gone, so every access blocks."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        program = HERE / "network_disk.py"
        gone_marker = folder.with_name("gone")
        argv = [*self.command_prefix, sys.executable, program, folder, gone_marker]
        self._server = subprocess.Popen(argv, stdout=subprocess.PIPE)
        assert self._server.stdout is not None
        assert self._server.stdout.readline() == b"mounted\n"
        gone_marker.touch()

    def close(self) -> None:
        # Killing the server makes all blocked calls fail with an error.
        self._server.kill()
        self._server.communicate()
        super().close()
