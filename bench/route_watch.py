"""Watches which path the kernels use, whichever program writes the routes."""

from __future__ import annotations

import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from vagus_agent.failover.routing.layout import OVERRIDE_METRIC
from vagus_lab.harness import Lab, LabError, LabHost
from vagus_lab.harness.hosts import PathName

_POLL_S = 0.01


class RouteWatch:
    """Looks up routes through one running `ip` process for each end, so that polling costs almost no CPU time."""

    def __init__(self, lab: Lab, ends: list[tuple[subprocess.Popen[str], LabHost, LabHost]]) -> None:
        self._lab = lab
        self._ends = ends

    def both_use(self, path: PathName) -> bool:
        return all(f" dev {self._lab.interfaces[path]} " in _look_up(*end) for end in self._ends)

    def wait_for(self, path: PathName, timeout_s: float) -> float | None:
        """Return the monotonic time at which both ends use `path`, or None if they do not within `timeout_s`."""
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            if self.both_use(path):
                return time.monotonic()
            time.sleep(_POLL_S)
        return None


@contextmanager
def watch_routes(lab: Lab, a: str, b: str) -> Iterator[RouteWatch]:
    with ExitStack() as stack:
        ends = []
        for host, peer in ((lab[a], lab[b]), (lab[b], lab[a])):
            # Enter only the network namespace. Within the host's CPU share, load on the host would delay the answers.
            argv = ["nsenter", f"--net=/proc/{host.pid}/ns/net", "ip", "-oneline", "-force", "-batch", "-"]
            ip = subprocess.Popen(
                argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, bufsize=1
            )
            ends.append((stack.enter_context(ip), host, peer))
        yield RouteWatch(lab, ends)


@contextmanager
def record_moves(lab: Lab) -> Iterator[list[str]]:
    """Yield a list that, after the block, has a line for each time that a kernel's route to a peer changed its path.

    The kernels announce every change, so the list includes provisional moves, however brief they are.
    """
    moves: list[str] = []
    with ExitStack() as stack:
        monitors = []
        for host in lab.hosts.values():
            log = stack.enter_context(tempfile.TemporaryFile("w+"))
            argv = ["nsenter", f"--net=/proc/{host.pid}/ns/net", "ip", "-4", "-tshort", "monitor", "route"]
            ip = stack.enter_context(subprocess.Popen(argv, stdout=log))
            stack.callback(ip.terminate)
            monitors.append((host, ip, log))
        yield moves
        names = {str(host.service): host.name for host in lab.hosts.values()}
        for host, ip, log in monitors:
            if ip.poll() is not None:
                raise LabError(f"{host.name}: `ip monitor` exited")
            log.seek(0)
            for line in log:
                at, *words = line.split()
                peer = names.get(words[words[0] == "Deleted"])
                if peer and f" metric {OVERRIDE_METRIC} " in line:
                    moves.append(f"{at} {host.name} to {peer}: {'back' if words[0] == 'Deleted' else 'to the backup'}")
    moves.sort()


def _look_up(ip: subprocess.Popen[str], host: LabHost, peer: LabHost) -> str:
    """Return the route from `host` to `peer`, or the last line of the error message if there is none."""
    assert ip.stdin is not None
    assert ip.stdout is not None
    ip.stdin.write(f"route get {peer.service} from {host.service}\n")
    for line in ip.stdout:
        if line.startswith((peer.service, "Command failed")):
            return line
    raise LabError(f"{host.name}: `ip -batch` exited")
