"""Lists the cluster's Nodes, and its Services without a ready pod, from the Kubernetes API server.

Both are fetched in pages to limit memory use. The list is too large to include in every report. The agent sends the
list when it changes, and repeats it every `KUBERNETES_REPEAT_S` seconds.
"""

from __future__ import annotations

import asyncio
import logging
import os
import ssl
from dataclasses import dataclass
from functools import partial
from math import inf
from pathlib import Path
from time import monotonic
from typing import Final, Generic, TypeVar
from urllib.parse import quote

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from vagus_agent import config
from vagus_agent.base.component import Component
from vagus_agent.base.schedule import periods, ticks
from vagus_agent.collectors import http, kubeconfig
from vagus_agent.collectors.cluster_certificates import ClusterCertificates
from vagus_agent.collectors.endpoint_slices import (
    ApiPod,
    ApiService,
    EndpointSlice,
    PendingPods,
    ServiceWatch,
    all_have_addresses,
    match_pending,
)
from vagus_protocol.messages import (
    KUBERNETES_REPEAT_S,
    MAX_KUBERNETES_NODES,
    Kubernetes,
    KubernetesNode,
)
from vagus_protocol.schemas import prepared
from vagus_runtime import threads, tls
from vagus_runtime.text import UnusableFile

log = logging.getLogger(__name__)

T = TypeVar("T")

_PAGE_BYTES: Final = 2 << 20
_TIMEOUT_S: Final = 10.0
_ROLE: Final = "node-role.kubernetes.io/"
_PRESSURES: Final = ("DiskPressure", "MemoryPressure", "PIDPressure")
_UNAUTHORIZED: Final = "rejects the credentials; if the cluster has renewed them, restart the agent"


class _StatusEntry(Struct):
    """An entry in a Node's list of addresses or conditions."""

    type: str
    address: str = ""
    status: str = ""


class _ObjectMeta(Struct):
    name: str = ""
    labels: dict[str, str] = {}
    next_page: str = msgspec.field(name="continue", default="")


class _NodeSpec(Struct):
    pod_networks: tuple[str, ...] = msgspec.field(name="podCIDRs", default=())


class _NodeStatus(Struct):
    addresses: tuple[_StatusEntry, ...] = ()
    conditions: tuple[_StatusEntry, ...] = ()


class _ApiNode(Struct):
    metadata: _ObjectMeta
    spec: _NodeSpec = msgspec.field(default_factory=_NodeSpec)
    status: _NodeStatus = msgspec.field(default_factory=_NodeStatus)


class _ApiPage(Struct):
    metadata: _ObjectMeta
    items: list[msgspec.Raw] | None


@dataclass(frozen=True)
class _ApiResource(Generic[T]):
    name: str
    path: str
    item: type[T]
    per_page: int
    limit: int
    forbidden_hint: str = ""
    query: str = ""


# One Node with its image list takes 10 to 50 kB. A slice takes 2 kB, and up to 35 kB with its 100 endpoints.
_NODES: Final = _ApiResource(
    "Nodes",
    "/api/v1/nodes",
    _ApiNode,
    per_page=20,
    limit=MAX_KUBERNETES_NODES,
    forbidden_hint="; use kube-proxy's or the scheduler's, not a kubelet's",
)
_SLICES: Final = _ApiResource(
    "EndpointSlices", "/apis/discovery.k8s.io/v1/endpointslices", EndpointSlice, per_page=50, limit=2000
)
_SERVICES: Final = _ApiResource("Services", "/api/v1/services", ApiService, per_page=50, limit=2000)
_PENDING_PODS: Final = _ApiResource(
    "Pending pods", "/api/v1/pods", ApiPod, per_page=20, limit=500, query="&fieldSelector=status.phase%3DPending"
)


class KubernetesProbe(Component):
    """Polls the Node list, if a kubeconfig is configured or systemd passes a credential named `kubeconfig`."""

    def __init__(self, settings: config.KubernetesConfig) -> None:
        self._interval_s = settings.interval_s
        self._file = Path(settings.kubeconfig) if settings.kubeconfig else _credential_path("kubeconfig")
        # kube-proxy may not list pods, so k3s.conf passes a second identity for them.
        self._pods_file = None if settings.kubeconfig else _credential_path("pods-kubeconfig")
        self._pods_access: kubeconfig.ApiAccess | None = None
        self._watch = ServiceWatch()
        self.certificates = ClusterCertificates(self._file)
        self._access: kubeconfig.ApiAccess | None = None
        self._latest: Kubernetes | None = None
        self._sent: Kubernetes | None = None
        self._sent_at = -inf
        self._services = Kubernetes()
        self._services_due_at = -inf

    async def run(self) -> None:
        while self._file is not None:
            self._latest = await self.read(self._file)
            await ticks.sleep(self._interval_s)
        await asyncio.Event().wait()

    @property
    def is_configured(self) -> bool:
        return self._file is not None

    @property
    def latest(self) -> Kubernetes | None:
        return self._latest

    def urgent_state(self, now: float) -> object:
        return self._latest

    def pop_update(self, now: float) -> Kubernetes | None:
        """Return the Node list for the next report, or None if it is unchanged and was sent recently."""
        if self._latest == self._sent and now - self._sent_at < KUBERNETES_REPEAT_S:
            return None
        self._sent, self._sent_at = self._latest, now
        return self._sent

    async def read(self, file: Path) -> Kubernetes:
        try:
            self._access = self._access or await threads.run("kubeconfig", partial(kubeconfig.load, file))
            nodes = tuple(map(_to_message, await _list(self._access, _NODES)))
        except UnusableFile as error:
            # Reload the kubeconfig next time, because its credentials may have been renewed.
            self._access = None
            return Kubernetes(error=str(error)[:1000])
        if monotonic() >= self._services_due_at:
            # The second of slack keeps a poll that is slightly early from being skipped.
            self._services_due_at = monotonic() + periods.KUBERNETES_SERVICES_S - 1
            self._services = await self._read_services(self._access, {node.name for node in nodes if not node.ready})
        return replace(self._services, nodes=nodes)

    async def _read_services(self, access: kubeconfig.ApiAccess, lost_nodes: set[str]) -> Kubernetes:
        try:
            slices = await _list(access, _SLICES)
        except UnusableFile as error:
            return Kubernetes(services_error=str(error)[:1000])
        pending = {} if all_have_addresses(slices) else await self._read_pending(access)
        return self._watch.update(slices, lost_nodes, pending)

    async def _read_pending(self, access: kubeconfig.ApiAccess) -> PendingPods | None:
        try:
            if self._pods_file is not None and self._pods_access is None:
                self._pods_access = await threads.run("kubeconfig", partial(kubeconfig.load, self._pods_file))
            pods = await _list(self._pods_access or access, _PENDING_PODS)
            return match_pending(await _list(access, _SERVICES), pods) if pods else {}
        except UnusableFile as error:
            log.debug("cannot list the Pending pods: %s", error)
            return None


def _credential_path(name: str) -> Path | None:
    folder = os.environ.get("CREDENTIALS_DIRECTORY")
    return Path(folder, name) if folder and os.path.exists(f"{folder}/{name}") else None


async def _list(access: kubeconfig.ApiAccess, resource: _ApiResource[T]) -> list[T]:
    """Fetch all objects, page by page. Raises `UnusableFile`."""
    items: list[T] = []
    continue_token = ""
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            while True:
                page = await _fetch_page(access, resource, continue_token)
                items += (msgspec.json.decode(item, type=prepared(resource.item)) for item in page.items or ())
                if len(items) > resource.limit:
                    raise http.HttpError(
                        f"has more than {resource.limit} {resource.name}, the most that vagus compares"
                    )
                if not (continue_token := page.metadata.next_page):
                    return items
    except TimeoutError:
        reason = f"does not answer within {_TIMEOUT_S:.0f} s"
    except ssl.SSLError as error:
        reason = f"fails TLS: {tls.clock_hint(error) or tls.reason(error)}"
    except OSError as error:
        reason = f"cannot be reached: {os.strerror(error.errno) if error.errno and error.errno > 0 else error}"
    except (ValueError, RecursionError):
        reason = f"does not answer with a list of {resource.name}"
    except http.HttpError as error:
        reason = str(error)
    raise UnusableFile(f"the API server at {_authority(access)} {reason}")


def _authority(access: kubeconfig.ApiAccess) -> str:
    return f"[{access.host}]:{access.port}" if ":" in access.host else f"{access.host}:{access.port}"


async def _fetch_page(access: kubeconfig.ApiAccess, resource: _ApiResource[T], continue_token: str) -> _ApiPage:
    target = f"{resource.path}?limit={resource.per_page}&continue={quote(continue_token, safe='')}{resource.query}"
    reader, writer = await asyncio.open_connection(
        access.host, access.port, ssl=access.context, server_hostname=access.name
    )
    with http.aborting(writer):
        login = {"Authorization": f"Bearer {access.token}"} if access.token else {}
        response = await http.get(reader, writer, _authority(access), target, login)
        if (status := response.status) != 200:
            forbidden = f"does not let this identity list {resource.name}{resource.forbidden_hint}"
            refusals = {401: _UNAUTHORIZED, 403: forbidden}
            raise http.HttpError(refusals.get(status, f"answers with HTTP status {status}"))
        return msgspec.json.decode(await http.read_body(response, _PAGE_BYTES), type=prepared(_ApiPage))


def _to_message(node: _ApiNode) -> KubernetesNode:
    ready = next((entry.status for entry in node.status.conditions if entry.type == "Ready"), "")
    addresses = [entry.address for entry in node.status.addresses if entry.type == "InternalIP"]
    conditions = {entry.type for entry in node.status.conditions if entry.status == "True"}
    return KubernetesNode(
        name=node.metadata.name[:253],
        ready={"True": True, "False": False}.get(ready),
        addresses=tuple(entry[:50] for entry in addresses[:2]),
        pod_networks=tuple(entry[:50] for entry in node.spec.pod_networks[:2]),
        control_plane=f"{_ROLE}control-plane" in node.metadata.labels,
        etcd=f"{_ROLE}etcd" in node.metadata.labels,
        pressures=tuple(name for name in _PRESSURES if name in conditions),
    )
