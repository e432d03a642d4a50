"""An etcd cluster on the service addresses of booted hosts. It leaves nothing on their disks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from hosts import BootedHost
from vagus_lab.harness.services import require_program
from vagus_lab.polling import until


@contextmanager
def running_cluster(*members: BootedHost, options: Sequence[str] = ()) -> Iterator[None]:
    """Start an etcd cluster on `members` with extra command-line `options`, wait for quorum, and stop it on exit."""
    urls = {host.name: f"http://{host.service}:2380" for host in members}
    cluster = ",".join(f"{name}={url}" for name, url in urls.items())
    processes = []
    for host in members:
        argv = [require_program("etcd", "etcd-server"), f"--name={host.name}", f"--data-dir={host.directory}/etcd"]
        argv += [f"--{option}-peer-urls={urls[host.name]}" for option in ("listen", "initial-advertise")]
        argv += [f"--{option}-client-urls=http://127.0.0.1:2379" for option in ("listen", "advertise")]
        processes.append(host.spawn([*argv, *options, f"--initial-cluster={cluster}"], name="etcd"))
    try:
        wait_for_quorum(*members)
        yield
    finally:
        for process in processes:
            process.kill()


def wait_for_quorum(*members: BootedHost) -> None:
    """Wait until every member has committed a write."""
    put = [require_program("etcdctl", "etcd-client"), "put", "quorum", "yes"]
    until(
        lambda: all(host.run(put, check=False).returncode == 0 for host in members),
        lambda: "\n".join(host.processes["etcd"].tail() for host in members),
    )
