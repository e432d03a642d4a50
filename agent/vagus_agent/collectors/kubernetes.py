"""Lists the cluster's Nodes from the Kubernetes API server.

Nodes are fetched in pages to bound memory use. The list is too large for every report, so it is sent only when it
changes and every `KUBERNETES_REPEAT_S`.
"""

from __future__ import annotations

import asyncio
import os
import ssl
from functools import partial
from math import inf
from pathlib import Path
from typing import Final
from urllib.parse import quote

import msgspec
from msgspec import Struct

from vagus_agent import config
from vagus_agent.collectors import http, kubeconfig
from vagus_protocol.messages import KUBERNETES_REPEAT_S, MAX_KUBERNETES_NODES, Kubernetes, KubernetesNode
from vagus_runtime import threads, tls
from vagus_runtime.text import Unusable

# Nodes per page. One Node with its image list takes 10 to 50 kB.
_PAGE_NODES: Final = 20
_PAGE_BYTES: Final = 2 << 20
_TIMEOUT_S: Final = 10.0
_ROLE: Final = "node-role.kubernetes.io/"
_REFUSALS: Final = {
    401: "rejects the credentials; if the cluster has renewed them, restart the agent",
    403: "does not let this identity list Nodes; use kube-proxy's or the scheduler's, not a kubelet's",
}


class _Entry(Struct):
    """An entry in a Node's list of addresses or conditions."""

    type: str
    address: str = ""
    status: str = ""


class _Metadata(Struct):
    name: str = ""
    labels: dict[str, str] = {}
    next_page: str = msgspec.field(name="continue", default="")


class _Spec(Struct):
    pod_networks: tuple[str, ...] = msgspec.field(name="podCIDRs", default=())


class _Status(Struct):
    addresses: tuple[_Entry, ...] = ()
    conditions: tuple[_Entry, ...] = ()


class _Node(Struct):
    metadata: _Metadata
    spec: _Spec = msgspec.field(default_factory=_Spec)
    status: _Status = msgspec.field(default_factory=_Status)


class _Page(Struct):
    metadata: _Metadata
    items: list[_Node] | None


class KubernetesProbe:
    """Polls the Node list, if a kubeconfig is configured or systemd passes a credential named `kubeconfig`."""

    def __init__(self, settings: config.Kubernetes) -> None:
        self._interval_s = settings.interval_s
        self._file = Path(settings.kubeconfig) if settings.kubeconfig else _credential()
        self._access: kubeconfig.Access | None = None
        self._latest: Kubernetes | None = None
        self._sent: Kubernetes | None = None
        self._sent_at = -inf

    async def run(self) -> None:
        while self._file is not None:
            self._latest = await self.read(self._file)
            await asyncio.sleep(self._interval_s)
        await asyncio.Event().wait()

    def take(self, now: float) -> Kubernetes | None:
        """Return the Node list for the next report, or None if it is unchanged and was sent recently."""
        if self._latest == self._sent and now - self._sent_at < KUBERNETES_REPEAT_S:
            return None
        self._sent, self._sent_at = self._latest, now
        return self._sent

    async def read(self, file: Path) -> Kubernetes:
        try:
            self._access = self._access or await threads.run("kubeconfig", partial(kubeconfig.load, file))
            return Kubernetes(nodes=await _list_nodes(self._access))
        except Unusable as trouble:
            # Reload the kubeconfig next time, because its credentials may have been renewed.
            self._access = None
            return Kubernetes(error=str(trouble)[:1000])


def _credential() -> Path | None:
    folder = os.environ.get("CREDENTIALS_DIRECTORY")
    return Path(folder, "kubeconfig") if folder and os.path.exists(f"{folder}/kubeconfig") else None


async def _list_nodes(access: kubeconfig.Access) -> tuple[KubernetesNode, ...]:
    """Fetch all Nodes, page by page. Raises Unusable."""
    found: list[KubernetesNode] = []
    after = ""
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            while True:
                page = await _page(access, after)
                found += map(_node, page.items or ())
                if len(found) > MAX_KUBERNETES_NODES:
                    raise http.HttpError(f"has more than {MAX_KUBERNETES_NODES} Nodes, the most that vagus compares")
                if not (after := page.metadata.next_page):
                    return tuple(found)
    except TimeoutError:
        why = f"does not answer within {_TIMEOUT_S:.0f} s"
    except ssl.SSLError as error:
        why = f"fails TLS: {tls.clock_trouble(error) or tls.reason(error)}"
    except OSError as error:
        why = f"cannot be reached: {os.strerror(error.errno) if error.errno and error.errno > 0 else error}"
    except (ValueError, RecursionError):
        why = "does not answer with a list of Nodes"
    except http.HttpError as error:
        why = str(error)
    raise Unusable(f"the API server at {_authority(access)} {why}")


def _authority(access: kubeconfig.Access) -> str:
    return f"[{access.host}]:{access.port}" if ":" in access.host else f"{access.host}:{access.port}"


async def _page(access: kubeconfig.Access, after: str) -> _Page:
    target = f"/api/v1/nodes?limit={_PAGE_NODES}&continue={quote(after, safe='')}"
    reader, writer = await asyncio.open_connection(
        access.host, access.port, ssl=access.context, server_hostname=access.name
    )
    with http.dropped_after(writer):
        status, headers = await http.get(reader, writer, _authority(access), target, access.token)
        if status != 200:
            raise http.HttpError(_REFUSALS.get(status, f"answers with HTTP status {status}"))
        return msgspec.json.decode(await http.body(reader, headers, _PAGE_BYTES), type=_Page)


def _node(node: _Node) -> KubernetesNode:
    ready = next((each.status for each in node.status.conditions if each.type == "Ready"), "")
    addresses = [each.address for each in node.status.addresses if each.type == "InternalIP"]
    return KubernetesNode(
        name=node.metadata.name[:253],
        ready={"True": True, "False": False}.get(ready),
        addresses=tuple(each[:50] for each in addresses[:2]),
        pod_networks=tuple(each[:50] for each in node.spec.pod_networks[:2]),
        control_plane=f"{_ROLE}control-plane" in node.metadata.labels,
        etcd=f"{_ROLE}etcd" in node.metadata.labels,
    )
