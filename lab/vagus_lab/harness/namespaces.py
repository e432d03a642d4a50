"""A simulated host: one process tree in its own network, mount, PID and UTS namespaces.

A host cannot outlive the process that created it. The host's PID 1 is a shell that reads from a pipe, and only the
creating process holds the other end. When that process exits, even by SIGKILL, the pipe closes and PID 1 exits. The
kernel then kills every process of the host (frozen ones too) and removes the host's interfaces, rules, routes and
mounts.

The namespaces have no names, so they cannot collide with those of another lab or be left behind.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO

from vagus_lab.polling import DEFAULT_TIMEOUT_S

_CLONE_NEWPID = 0x20000000
_libc = ctypes.CDLL(None, use_errno=True)
_spawn_lock = threading.Lock()

# This script gives a host its own /proc, /sys, /run, boot id and machine id.
#
# The machine id is stored in the host's directory. It must be unique, because two machines with the same id count as
# clones. The script reads its PID as seen from outside before it mounts the new /proc, which hides that PID.
#
# The range of ephemeral ports excludes the tunnel ports (41641, 51820). wireguard-go binds a random port until it is
# configured, and could otherwise take the other tunnel's port.
_INIT = """
set -e
read -r pid _ < /proc/self/stat
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/wireguard /run/tailscale /run/lock
cat /proc/sys/kernel/random/uuid > /run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
[ -e "$2/machine-id" ] || tr -d - < /proc/sys/kernel/random/uuid > "$2/machine-id"
[ ! -e /etc/machine-id ] || mount --bind "$2/machine-id" /etc/machine-id
hostname "$1"
ip link set lo up
echo "32768 40959" > /proc/sys/net/ipv4/ip_local_port_range
echo "$pid"
read -r _ || true
"""


class LabError(Exception):
    """A lab operation failed. The message says what failed and, if known, how to fix it."""


def _setns(fd: int, kind: int) -> None:
    if _libc.setns(fd, kind) != 0:
        errno = ctypes.get_errno()
        raise LabError(f"setns: {os.strerror(errno)}; the lab needs root with CAP_SYS_ADMIN")


class LabProcess:
    """A process in a lab host that logs to a file. Signals go to its whole process group."""

    def __init__(self, name: str, argv: Sequence[str], popen: subprocess.Popen[bytes], log: Path) -> None:
        self.name = name
        self.argv = tuple(argv)
        self.log = log
        self._popen = popen

    @property
    def pid(self) -> int:
        return self._popen.pid

    @property
    def alive(self) -> bool:
        return self._popen.poll() is None

    @property
    def returncode(self) -> int | None:
        return self._popen.poll()

    def signal(self, number: int) -> None:
        """Send signal `number`, unless the process has already exited."""
        if self.alive:
            try:
                os.killpg(self.pid, number)
            except ProcessLookupError:
                self._popen.send_signal(number)

    def freeze(self) -> None:
        self.signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self.signal(signal.SIGCONT)

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        self.signal(signal.SIGKILL)
        self._popen.wait(DEFAULT_TIMEOUT_S)

    def stop(self, timeout_s: float = DEFAULT_TIMEOUT_S) -> int:
        """Send SIGTERM, then SIGKILL after `timeout_s`. Return the exit status."""
        self.signal(signal.SIGCONT)
        self.signal(signal.SIGTERM)
        try:
            return self._popen.wait(timeout_s)
        except subprocess.TimeoutExpired:
            self.kill()
            return self._popen.wait()

    def wait(self, timeout_s: float) -> int:
        return self._popen.wait(timeout_s)

    def tail(self, lines: int = 30) -> str:
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])


class Namespace:
    """Owns a host's namespaces and runs commands in them.

    `pid` is the host's PID 1 as seen from outside; `nsenter -t PID -a` opens a shell in the host. `init` is the script
    that PID 1 runs, with the host's name and directory as arguments.
    """

    init = _INIT

    def __init__(self, name: str, directory: Path, cgroup: Path | None = None) -> None:
        self.name = name
        self.directory = directory
        self.processes: dict[str, LabProcess] = {}
        self.frozen = False
        self._cgroup = cgroup
        self._children: list[subprocess.Popen[str]] = []
        self._init: subprocess.Popen[str] | None = None
        self.pid = 0
        self._pid_fd = -1
        directory.mkdir(parents=True, exist_ok=True)

    def start(self) -> None:
        """Start the host's PID 1 without waiting, so that many hosts can start in parallel. Call `ready` next."""
        if self._cgroup is not None:
            self._cgroup.mkdir(parents=True, exist_ok=True)
        self._init = subprocess.Popen(
            [
                "unshare",
                "--net",
                "--mount",
                "--uts",
                "--pid",
                "--fork",
                "--kill-child",
                "sh",
                "-c",
                self.init,
                "sh",
                self.name,
                str(self.directory),
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )

    def ready(self) -> None:
        """Wait until the host's PID 1 has set up its mounts and the loopback interface."""
        assert self._init is not None
        assert self._init.stdout is not None
        assert self._init.stderr is not None
        line = self._init.stdout.readline().strip()
        if not line.isdigit():
            self._init.wait(5)
            raise LabError(f"{self.name}: no namespaces: {self._init.stderr.read().strip()} (the lab needs root)")
        self.pid = int(line)
        self._pid_fd = os.open(f"/proc/{self.pid}/ns/pid", os.O_RDONLY)

    @property
    def alive(self) -> bool:
        return self._init is not None and self._pid_fd >= 0 and self._init.poll() is None

    # --- running commands --------------------------------------------------------------------------------------------

    def popen(
        self,
        argv: Sequence[str],
        *,
        env: Mapping[str, str] | None = None,
        stdin: int | IO[bytes] | IO[str] | None = subprocess.DEVNULL,
        stdout: int | IO[bytes] | IO[str] | None = None,
        stderr: int | IO[bytes] | IO[str] | None = None,
        text: bool = True,
        pass_fds: Sequence[int] = (),
    ) -> subprocess.Popen[str]:
        """Run `subprocess.Popen` inside the host, in a new session. `env` is added to the current environment."""
        if not self.alive:
            raise LabError(f"{self.name} is not running")
        command = ["nsenter", f"--net=/proc/{self.pid}/ns/net", f"--uts=/proc/{self.pid}/ns/uts"]
        command += [f"--mount=/proc/{self.pid}/ns/mnt", "--", *argv]
        if self._cgroup is not None:
            command = ["sh", "-c", 'echo 0 > "$0" && exec "$@"', str(self._cgroup / "cgroup.procs"), *command]
        # A process cannot enter another PID namespace itself; only its children can. So this thread switches the PID
        # namespace for its children, starts the command, and switches back. nsenter could do this too, but it would add
        # a process in between. This way, the returned PID is the command's own, and signals reach the command directly.
        with _spawn_lock:
            own = os.open("/proc/thread-self/ns/pid", os.O_RDONLY)
            try:
                _setns(self._pid_fd, _CLONE_NEWPID)
                try:
                    child: subprocess.Popen[str] = subprocess.Popen(
                        command,
                        env={**os.environ, **(env or {})},
                        stdin=stdin,
                        stdout=stdout,
                        stderr=stderr,
                        text=text,
                        pass_fds=pass_fds,
                        start_new_session=True,
                    )
                finally:
                    _setns(own, _CLONE_NEWPID)
            finally:
                os.close(own)
            # Update the list while holding the lock, so that two threads cannot lose each other's child. A lost child
            # would never be reaped, and the host's PID 1 could then not exit.
            self._children = [*(process for process in self._children if process.poll() is None), child]
        return child

    def run(
        self,
        argv: Sequence[str],
        *,
        check: bool = True,
        input: str | None = None,
        env: Mapping[str, str] | None = None,
        timeout_s: float = DEFAULT_TIMEOUT_S,
    ) -> subprocess.CompletedProcess[str]:
        """Run `argv` in the host and wait for it. With `check`, a failure raises `LabError` with its output."""
        child = self.popen(
            argv,
            env=env,
            stdin=subprocess.DEVNULL if input is None else subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        try:
            out, err = child.communicate(input, timeout_s)
        except subprocess.TimeoutExpired:
            child.kill()
            out, err = child.communicate()
            raise LabError(f"{self.name}: {' '.join(argv)}: not done after {timeout_s} s: {err.strip()}") from None
        if check and child.returncode != 0:
            raise LabError(f"{self.name}: {' '.join(argv)}: exit {child.returncode}: {(err or out).strip()[:2000]}")
        return subprocess.CompletedProcess(list(argv), child.returncode, out, err)

    def spawn(self, argv: Sequence[str], *, name: str, env: Mapping[str, str] | None = None) -> LabProcess:
        """Start a daemon called `name` that logs to `<name>.log` in the host's directory."""
        old = self.processes.get(name)
        if old is not None and old.alive:
            raise LabError(f"{self.name}: {name} is running already")
        log = self.directory / f"{name}.log"
        with log.open("ab") as out:
            child = self.popen(argv, env=env, stdout=out, stderr=subprocess.STDOUT, text=False)
        process = LabProcess(name, argv, child, log)  # type: ignore[arg-type]
        self.processes[name] = process
        return process

    def python(self, script: str | Path, *args: object, name: str, env: Mapping[str, str] | None = None) -> LabProcess:
        """Start a Python script that needs only the standard library. With `-I -S`, Python starts in 20 ms."""
        return self.spawn([sys.executable, "-I", "-S", str(script), *map(str, args)], name=name, env=env)

    # --- freezing and shutdown ---------------------------------------------------------------------------------------

    def pids(self) -> list[int]:
        """Return the PIDs, as seen from outside the host, of all its processes except its PID 1."""
        own_namespace = os.fstat(self._pid_fd)
        result = []
        for entry in os.listdir("/proc"):
            if not entry.isdigit() or int(entry) == self.pid:
                continue
            try:
                namespace = os.stat(f"/proc/{entry}/ns/pid")
            except OSError:
                continue  # The process exited during the scan.
            if (namespace.st_dev, namespace.st_ino) == (own_namespace.st_dev, own_namespace.st_ino):
                result.append(int(entry))
        return result

    def freeze(self) -> None:
        """Send SIGSTOP to every process in the host, repeating until no new process appears."""
        self.frozen = True
        seen: set[int] = set()
        while new_pids := set(self.pids()) - seen:
            self._signal_all(new_pids, signal.SIGSTOP)
            seen |= new_pids

    def thaw(self) -> None:
        self.frozen = False
        self._signal_all(set(self.pids()), signal.SIGCONT)

    @staticmethod
    def _signal_all(pids: set[int], number: int) -> None:
        for pid in pids:
            try:
                os.kill(pid, number)
            except ProcessLookupError:
                continue

    def close(self) -> None:
        """Power the host off and wait until its processes, interfaces, routes and mounts are gone. Idempotent."""
        init, self._init = self._init, None
        if init is None:
            return
        if self.pid and init.poll() is None:
            self._signal_all({self.pid}, signal.SIGKILL)
        elif init.poll() is None:
            init.kill()
        # PID 1 can exit only after we have reaped our children in its namespace. On a busy machine, removing a tunnel
        # device can take many seconds.
        deadline = time.monotonic() + DEFAULT_TIMEOUT_S
        while remaining := [process.pid for process in (*self._children, init) if process.poll() is None]:
            if time.monotonic() > deadline:
                raise LabError(f"{self.name}: {remaining} not gone {DEFAULT_TIMEOUT_S:.0f} s after SIGKILL")
            time.sleep(0.002)
        for child in (*self._children, init):
            for pipe in (child.stdin, child.stdout, child.stderr):
                if pipe is not None and not pipe.closed:
                    with contextlib.suppress(BrokenPipeError):
                        pipe.close()
        self._children.clear()
        self.processes.clear()
        self.frozen = False
        self.pid = 0
        if self._pid_fd >= 0:
            os.close(self._pid_fd)
            self._pid_fd = -1
        if self._cgroup is not None:
            remove_cgroup(self._cgroup)


def set_cpu_weight(cgroup: Path, factor: int) -> None:
    """Set the cgroup's CPU weight to `factor` times the kernel's default weight."""
    for name, default in (("cpu.shares", 1024), ("cpu.weight", 100)):
        if (cgroup / name).exists():
            (cgroup / name).write_text(str(default * factor))


def remove_cgroup(cgroup: Path) -> None:
    """Remove an empty cgroup. Retry briefly, because the kernel needs a moment after the last process exits."""
    for _ in range(100):
        try:
            cgroup.rmdir()
        except FileNotFoundError:
            return
        except OSError:
            time.sleep(0.01)
        else:
            return


def start_time(pid: int) -> str:
    """Return the start time of a process in ticks since boot, or "" if it does not exist.

    Together with the PID, the start time identifies a process uniquely.
    """
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[19]
    except OSError:
        return ""


def cpu_cgroups() -> Path | None:
    """Return the directory in which per-host CPU cgroups can be created, or None if that is not permitted."""
    for root, control in (("/sys/fs/cgroup/cpu", ""), ("/sys/fs/cgroup", "cgroup.subtree_control")):
        path = Path(root)
        if not (path / "cgroup.procs").exists() or not os.access(path, os.W_OK):
            continue
        if control and "cpu" not in (path / control).read_text().split():
            continue
        return path
    return None
