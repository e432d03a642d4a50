"""Tests how the agent reads Kubernetes Nodes when the kubeconfig or the server is faulty.

tests/kubernetes uses a real API server.
"""

from __future__ import annotations

import asyncio
import json
import ssl
from pathlib import Path

import pytest

from contract.tls_server import issue_certificate
from vagus_agent import config
from vagus_agent.collectors import kubernetes
from vagus_agent.uplink import report
from vagus_lab.offline import messages as build
from vagus_protocol.codec import MAX_PAYLOAD, decode
from vagus_protocol.messages import KUBERNETES_REPEAT_S, MAX_UNREADY_SERVICES, Kubernetes, KubernetesNode, Report

OK = b"HTTP/1.1 200 OK\r\n\r\n"
CONDITIONS = {"Ready": "False", "DiskPressure": "True", "PIDPressure": "False"}
NODE = {
    "metadata": {"name": "pi"},
    "status": {"conditions": [{"type": name, "status": status} for name, status in CONDITIONS.items()]},
}
ONE_NODE = OK + json.dumps({"metadata": {}, "items": [NODE]}).encode()
NO_ITEMS = OK + b'{"metadata": {}, "items": null}'
# A kubeconfig as k3s writes it. Only root can read the files that it references.
K3S = """clusters:
- cluster:
    server: https://127.0.0.1:PORT
    certificate-authority: /var/lib/rancher/k3s/agent/server-ca.crt
users:
- name: user
  user:
    client-certificate: /var/lib/rancher/k3s/agent/client-kube-proxy.crt
    client-key: "/var/lib/rancher/k3s/agent/client-kube-proxy.key"
"""


@pytest.fixture(scope="module")
def credentials(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("credentials")
    issue_certificate(folder, "server-ca", 1, ca=True)
    for name in ("client-kube-proxy", "server"):
        issue_certificate(folder, name, 1, "server-ca")
    return folder


@pytest.fixture
def probe(credentials: Path, monkeypatch: pytest.MonkeyPatch) -> kubernetes.KubernetesProbe:
    for name in ("kubeconfig", "pods-kubeconfig"):
        (credentials / name).touch()
    monkeypatch.setenv("CREDENTIALS_DIRECTORY", str(credentials))
    return kubernetes.KubernetesProbe(config.KubernetesConfig())


def first_report(
    probe: kubernetes.KubernetesProbe,
    folder: Path,
    kubeconfig: str,
    response: bytes,
    slices: bytes = NO_ITEMS,
    pods: bytes = NO_ITEMS,
    services: bytes = NO_ITEMS,
) -> Kubernetes:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            request = await reader.readuntil(b"\r\n\r\n")
            lists = {b"/endpointslices?": slices, b"/pods?": pods, b"/services?": services}
            # As in k3s, only the second identity may list pods.
            if b"/pods?" in request and not (b"Bearer pods" in request and b"status.phase%3DPending" in request):
                lists[b"/pods?"] = b"HTTP/1.1 403 No\r\n\r\n"
            writer.write(next((answer for path, answer in lists.items() if path in request), response))
            await (writer.drain() if response else reader.read())
        finally:
            writer.close()

    async def run() -> Kubernetes:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(folder / "server.crt", folder / "server.key")
        async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context) as server, asyncio.timeout(60):
            text = kubeconfig.replace("PORT", str(server.sockets[0].getsockname()[1]))
            (folder / "kubeconfig").write_text(text)
            (folder / "pods-kubeconfig").write_text(f"{text}    token: pods")
            task = asyncio.ensure_future(probe.run())
            while (result := probe.pop_update(0.0)) is None:
                assert not task.done(), task.exception()
                await asyncio.sleep(0.01)
            task.cancel()
            await asyncio.sleep(0.02)
            return result

    return asyncio.run(run())


def test_probe_reads_the_kubernetes_nodes_with_credentials_from_systemd(probe, credentials) -> None:
    result = first_report(probe, credentials, K3S, ONE_NODE)
    assert result == Kubernetes(
        nodes=(KubernetesNode(name="pi", ready=False, pressures=("DiskPressure",)),), unready=(), serving=()
    )
    assert [probe.pop_update(KUBERNETES_REPEAT_S - 1), probe.pop_update(KUBERNETES_REPEAT_S)] == [None, result]


@pytest.mark.parametrize(
    ("kubeconfig", "expected"),
    [
        ("missing", "did not exist when the agent started"),
        ("", "names no server"),
        (K3S + K3S, "more than one cluster"),
        (K3S.replace("https", "http"), "https://HOST:PORT"),
        (K3S.replace("PORT", "port"), "https://HOST:PORT"),
        (K3S.replace("127.0.0.1", "a..b"), "https://HOST:PORT"),
        (K3S.replace("client-", "exec-"), "neither a client certificate nor a token"),
        (K3S + "    token: 'a b'", "token with spaces or non-ASCII"),
        (K3S + "    client-key-data: é", "not base64"),
        (K3S.replace("client-kube-proxy.key", "server.key"), "do not match"),
        (K3S.replace("server-ca.crt", "nowhere.crt"), "nowhere.crt"),
        (K3S.replace("server-ca.crt", "a\0b"), "kubeconfig"),
        (K3S + "    tls-server-name: other", "fails TLS"),
    ],
    ids=lambda value: value[-20:].strip().replace("\0", ""),
)
def test_invalid_kubeconfig_is_reported_as_an_error(probe, credentials, kubeconfig: str, expected: str) -> None:
    assert expected in first_report(probe, credentials, kubeconfig, ONE_NODE).error


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        (OK + b"<html>", "does not answer with a list of Nodes"),
        (OK + b'{"metadata": {}, "items": [7]}', "does not answer with a list of Nodes"),
        pytest.param(OK + b" " * (kubernetes._PAGE_BYTES + 1), "a response that is too large", id="large"),
        (b"HTTP/1.1 503 No\r\n\r\n", "HTTP status 503"),
        (b"", "does not answer within"),
    ],
)
def test_invalid_api_server_response_is_reported_as_an_error(
    probe, credentials, monkeypatch, response: bytes, expected: str
) -> None:
    monkeypatch.setattr(kubernetes, "_TIMEOUT_S", 60.0 if response else 0.2)
    assert expected in first_report(probe, credentials, K3S, response).error


def test_kubernetes_nodes_are_omitted_if_report_would_be_too_large() -> None:
    payload, nodes = report.encode_report(build.report("a")), Kubernetes(nodes=(KubernetesNode(name="a"),))
    assert decode(report.with_part(payload, "kubernetes", nodes), Report) == build.report("a", kubernetes=nodes)
    full = payload.ljust(MAX_PAYLOAD - 10)
    assert report.with_part(full, "kubernetes", nodes) == full


def pod(name: str = "one", node: str = "vps", **conditions: bool) -> dict[str, object]:
    state = {"ready": False, "serving": False, "terminating": False, **conditions}
    return {"conditions": state, "nodeName": node, "targetRef": {"kind": "Pod", "name": name}}


def slice_list(*slices: tuple[str, object]) -> bytes:
    items = [
        {"metadata": {"namespace": "a", "labels": {"kubernetes.io/service-name": name}}, "endpoints": endpoints}
        for name, endpoints in slices
    ]
    return OK + json.dumps({"metadata": {}, "items": items}).encode()


def test_only_services_with_pods_but_no_ready_one_are_reported(probe, credentials) -> None:
    slices = slice_list(
        ("scaled-to-zero", None),
        ("stopping", [pod(terminating=True)]),
        ("rolling", [pod("new")]),
        ("rolling", [pod("old", serving=True, terminating=True)]),
        ("without-pods", [{"conditions": {"ready": False}}]),
        ("dual-stack", [pod(), pod("two", "pi")]),
        ("dual-stack", [pod(), pod("two", "pi")]),
        ("evicted", [pod(node="pi", terminating=True)]),
        ("published-anyway", [pod(ready=True)]),
    )
    found = [
        (each.name, each.pods, each.lost_nodes)
        for each in first_report(probe, credentials, K3S, ONE_NODE, slices).unready
    ]
    assert found == [("a/dual-stack", 2, ()), ("a/evicted", 1, ("pi",)), ("a/published-anyway", 1, ())]


def test_pending_pods_are_read_with_the_identity_that_may_list_them(probe, credentials) -> None:
    def item_list(*items: object) -> bytes:
        return OK + json.dumps({"metadata": {}, "items": items}).encode()

    names = ("stuck", "scaled-to-zero")
    pods = item_list({"metadata": {"namespace": "a", "name": "one", "labels": {"app": "stuck"}}, "spec": {}})
    services = item_list(
        *({"metadata": {"namespace": "a", "name": name}, "spec": {"selector": {"app": name}}} for name in names)
    )
    result = first_report(
        probe, credentials, K3S, ONE_NODE, slice_list(*((name, None) for name in names)), pods, services
    )
    assert [(each.name, each.pods) for each in result.unready] == [("a/stuck", 1)]


@pytest.mark.parametrize(
    ("slices", "expected"),
    [
        (b"HTTP/1.1 403 No\r\n\r\n", "does not let this identity list EndpointSlices"),
        (slice_list(("web", [7])), "does not answer with a list of EndpointSlices"),
        (slice_list(*((f"s{n}", [pod()]) for n in range(MAX_UNREADY_SERVICES + 1))), "has room for"),
    ],
    ids=["forbidden", "invalid", "too many"],
)
def test_nodes_are_reported_although_the_services_are_not(probe, credentials, slices: bytes, expected: str) -> None:
    result = first_report(probe, credentials, K3S, ONE_NODE, slices)
    assert (len(result.nodes), result.error, expected in result.services_error) == (1, "", True)
