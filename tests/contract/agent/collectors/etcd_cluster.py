"""Runs the `etcd` on the PATH as a cluster on loopback."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from vagus_agent import config
from vagus_lab.polling import until
from vagus_lab.ports import free_port

TIMEOUT_S = 0.5


def free_ports(count: int) -> list[int]:
    return [free_port() for _ in range(count)]


@dataclass
class EtcdCluster:
    """An etcd cluster with one process per member, named pi-1, pi-2 and so on. Every member gets `flags`."""

    root: Path
    size: int
    flags: tuple[str, ...] = ()
    scheme: str = "http"
    peer_scheme: str = "http"
    etcdctl_flags: tuple[str, ...] = ()
    # Prefix of the member names. The agent finds a member's process by name, so tests that rely on that need a unique
    # prefix.
    prefix: str = "pi"
    processes: list[subprocess.Popen[bytes]] = field(default_factory=list)

    def __post_init__(self) -> None:
        ports = free_ports(2 * self.size)
        self.clients = [f"127.0.0.1:{port}" for port in ports[: self.size]]
        self.peers = [f"{self.peer_scheme}://127.0.0.1:{port}" for port in ports[self.size :]]

    def start(self) -> None:
        for index in range(self.size):
            self.processes.append(self.launch(index))
        until(lambda: self.ctl("endpoint", "health", check=False).returncode == 0, "a healthy cluster")

    def launch(self, index: int) -> subprocess.Popen[bytes]:
        name = f"{self.prefix}-{index + 1}"
        url = f"{self.scheme}://{self.clients[index]}"
        with (self.root / f"{name}.log").open("ab") as log:
            return subprocess.Popen(
                [
                    *("etcd", "--name", name, "--data-dir", str(self.root / name), "--unsafe-no-fsync"),
                    *("--listen-client-urls", url, "--advertise-client-urls", url),
                    *("--listen-peer-urls", self.peers[index], "--initial-advertise-peer-urls", self.peers[index]),
                    *(
                        "--initial-cluster",
                        ",".join(f"{self.prefix}-{n}={peer_url}" for n, peer_url in enumerate(self.peers, 1)),
                    ),
                    *self.flags,
                ],
                stdout=log,
                stderr=log,
                env={**os.environ, "ETCD_UNSUPPORTED_ARCH": os.uname().machine},
            )

    def stop(self) -> None:
        for process in self.processes:
            process.kill()
            process.send_signal(signal.SIGCONT)
        for process in self.processes:
            process.wait(timeout=10)

    def ctl(self, *arguments: str, member: int = 0, check: bool = True) -> subprocess.CompletedProcess[str]:
        endpoint = f"{self.scheme}://{self.clients[member]}"
        command = ["etcdctl", "--endpoints", endpoint, "--command-timeout", "5s", *self.etcdctl_flags, *arguments]
        result = subprocess.run(
            command, env={**os.environ, "ETCDCTL_API": "3"}, capture_output=True, text=True, timeout=20, check=False
        )
        assert not check or result.returncode == 0, f"{command}: {result.stderr}"
        return result

    def settings(self, member: int = 0, /, **changes: str) -> config.EtcdConfig:
        quick = config.EtcdConfig(endpoint=self.clients[member], interval_s=0.1, timeout_s=TIMEOUT_S)
        return msgspec.structs.replace(quick, **changes)


@contextlib.contextmanager
def running_cluster(cluster: EtcdCluster) -> Iterator[EtcdCluster]:
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()
