"""Tests the agent's TCP and HTTP service checks against real sockets on loopback."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Sequence
from ipaddress import ip_address
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from contract.agent.collectors.canned_server import http_response, self_signed, serving
from support import wording
from vagus_agent.collectors.checks.configured import run_configured
from vagus_agent.collectors.checks.service import ServiceChecks
from vagus_agent.config import Address, CheckConfig, Peer
from vagus_lab.polling import DEFAULT_TIMEOUT_S, eventually
from vagus_lab.ports import free_port
from vagus_protocol.messages import Service

# The node's own addresses, which checks must connect from. The kernel would never choose 127.0.0.9 as a source by
# itself, so seeing it proves that the check chose it.
SERVICE_ADDRESSES: tuple[Address, ...] = (ip_address("127.0.0.9"), ip_address("::1"))
PEER = Peer(name="pi-2", addresses=(ip_address("127.0.0.1"), ip_address("::1")))


def settings(*checks: CheckConfig, source: Sequence[Address] = SERVICE_ADDRESSES, folder: Path = Path()) -> Any:
    return SimpleNamespace(state_dir=str(folder), accept_checks=True, checks=checks, addresses=source, peers=(PEER,))


async def started(folder: Path, *checks: CheckConfig, on_change: Any = lambda *_: None) -> ServiceChecks:
    service = ServiceChecks(settings(*checks, folder=folder), "session", on_change, lambda: None)
    await service.start()
    return service


async def check_service(
    source: Sequence[Address] = SERVICE_ADDRESSES, *, timeout_s: float = DEFAULT_TIMEOUT_S, **fields: object
) -> Service:
    return await run_configured(CheckConfig(name="web", timeout_s=timeout_s, **fields), settings(source=source))


@pytest.mark.parametrize(("host", "text", "own"), [("127.0.0.1", "127.0.0.1", "127.0.0.9"), ("::1", "[::1]", "::1")])
def test_tcp_check_connects_from_the_nodes_address_of_the_same_ip_version(host: str, text: str, own: str) -> None:
    async def main() -> None:
        async with serving(host=host) as server:
            service = await check_service(tcp=f"{text}:{server.port}", peer="pi-2")
            await asyncio.sleep(0)
        assert (service.name, service.peer, service.ok, service.reason) == ("web", "pi-2", True, "")
        assert service.latency_s is not None
        assert service.latency_s > 0
        assert server.client_addresses == [own]

    asyncio.run(main())


def test_target_outside_the_fleet_is_not_checked_from_the_service_address() -> None:
    async def main() -> None:
        async with serving(http_response("200 OK"), host="127.0.0.5") as router:
            assert (await check_service(http=f"http://127.0.0.5:{router.port}/")).ok
        assert router.client_addresses == ["127.0.0.1"]

    asyncio.run(main())


def test_http_check_compares_response_status_with_expected_status() -> None:
    async def main() -> None:
        async with serving(http_response("200 OK")) as server:
            address = f"127.0.0.1:{server.port}"
            passed = await check_service(http=f"http://{address}/healthz?deep=1")
            assert (passed.ok, passed.target) == (True, f"http://{address}/hidden-15a9")
            assert server.requests[0].startswith(b"GET /healthz?deep=1 HTTP/1.1\r\n")
            assert server.client_addresses == ["127.0.0.9"]
            wrong = await check_service(http=f"http://{address}", status=204)
            assert (wrong.ok, wrong.reason) == (False, f"{address} returned 200, expected 204")
            assert (wrong.failure, wrong.status, wrong.address) == ("status", 200, "127.0.0.1")
            server.response = http_response("503 Service Unavailable")
            assert (await check_service(http=f"http://{address}/")).reason == f"{address} returned 503, expected 200"
            assert (await check_service(http=f"http://{address}/", status=503)).ok
            server.response = b"220 smtp ready\r\n\r\n"
            assert (await check_service(http=f"http://{address}/")).reason == f"{address} does not speak HTTP/1.1"

    asyncio.run(main())


def test_service_check_resolves_host_names() -> None:
    async def main() -> None:
        async with serving(http_response("200 OK")) as server:
            assert (await check_service(http=f"http://localhost:{server.port}/", source=SERVICE_ADDRESSES[:1])).ok
        service = await check_service(tcp="no-such-host.invalid:1", timeout_s=0.5)
        assert not service.ok
        assert service.reason.startswith("no-such-host.invalid:1") or "no answer" in service.reason

    asyncio.run(main())


def test_failed_checks_give_descriptive_reasons() -> None:
    async def main() -> None:
        port = free_port()
        assert (await check_service(tcp=f"127.0.0.1:{port}")).reason == f"127.0.0.1:{port} refused the connection"
        foreign = await check_service(tcp=f"127.0.0.1:{port}", source=[ip_address("192.0.2.99")])
        assert f"service address {wording.ADDRESS_MISSING}" in foreign.reason
        async with serving() as silent:
            reason = (await check_service(http=f"http://127.0.0.1:{silent.port}/", timeout_s=0.5)).reason
            assert reason == f"no answer from 127.0.0.1:{silent.port} in 0.5 s"

    asyncio.run(main())


def test_https_check_verifies_the_certificate_against_ca_file(tmp_path: Path) -> None:
    certificate = self_signed(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, certificate.with_suffix(".key"))

    async def main() -> None:
        async with serving(http_response("200 OK"), context=context) as server:
            url = f"https://127.0.0.1:{server.port}/"
            trusted = await check_service(http=url, ca_file=str(certificate))
            assert (trusted.ok, trusted.reason) == (True, "")
            assert "certificate is not accepted: self-signed certificate" in (await check_service(http=url)).reason
            missing = str(certificate.with_name("missing.crt"))
            assert missing in (await check_service(http=url, ca_file=missing)).reason
        async with serving(http_response("200 OK")) as plain:
            reason = (await check_service(http=f"https://127.0.0.1:{plain.port}/")).reason
            assert "TLS" in reason

    asyncio.run(main())


def test_hanging_service_check_does_not_delay_the_other_checks(tmp_path: Path) -> None:
    async def main() -> None:
        changes: list[tuple[str, bool]] = []
        async with serving(http_response("200 OK")) as web, serving() as silent:
            checks = await started(
                tmp_path,
                CheckConfig(name="web", http=f"http://127.0.0.1:{web.port}/", interval_s=0.05),
                CheckConfig(name="hung", http=f"http://127.0.0.1:{silent.port}/", interval_s=0.05, timeout_s=0.3),
                CheckConfig(name="later", tcp=f"127.0.0.1:{web.port}", interval_s=3600.0),
                on_change=lambda name, service: changes.append((name, service.ok)),
            )
            assert checks.latest() == ()
            await eventually(lambda: len(web.client_addresses) > 3 and len(checks.latest()) == 2)
            assert [(service.name, service.ok) for service in checks.latest()] == [("web", True), ("hung", False)]
            assert changes == [("hung", False)], "a service that is healthy from the start must cause no event"
            web.response = http_response("500 Oops")
            await eventually(lambda: ("web", False) in changes)
            web.response = http_response("200 OK")
            await eventually(lambda: ("web", True) in changes)
            assert changes.count(("hung", False)) == 1
            checks.reconfigure(settings())
            await eventually(lambda: not [task for task in asyncio.all_tasks() if "CheckScheduler" in repr(task)])
            assert checks.latest() == ()

    asyncio.run(main())


def test_only_service_checks_that_start_failing_after_a_move_count_against_the_move(tmp_path: Path) -> None:
    async def main() -> None:
        results: list[tuple[str, ...]] = []
        async with serving(http_response("200 OK")) as web, serving(http_response("500 Oops")) as broken:
            checks = await started(
                tmp_path,
                CheckConfig(name="web", http=f"http://127.0.0.1:{web.port}/", peer="pi-2", interval_s=3600.0),
                CheckConfig(name="broken", http=f"http://127.0.0.1:{broken.port}/", peer="pi-2", interval_s=3600.0),
                CheckConfig(name="other", tcp=f"127.0.0.1:{free_port()}", peer="pi-3", interval_s=3600.0),
            )
            await eventually(checks.latest)
            checks.verify("pi-2", results.append)
            await eventually(lambda: results == [()])
            assert {service.name: service.ok for service in checks.latest()} == {"web": True, "broken": False}
            web.response = http_response("500 Oops")
            checks.verify("pi-2", results.append)
            await eventually(lambda: results[1:] == [("web",)])
            # A check that was already failing before the move does not count against the move.
            checks.verify("pi-2", results.append)
            await eventually(lambda: results[2:] == [()])

            checks.verify("pi-4", results.append)
            web.response = broken.response = b""
            web.requests.clear()
            checks.verify("pi-2", results.append)
            await eventually(lambda: len(web.requests) == 1)
            web.response = broken.response = http_response("200 OK")
            checks.verify("pi-2", results.append)
            await eventually(lambda: len(results) == 4)
            assert all(service.ok for service in checks.latest()), "the newer verification must replace the older one"

            # Neither does a check of a port that the tailnet's rules close.
            web.response = broken.response = http_response("500 Oops")
            checks.verify("pi-2", results.append, closed_ports=[web.port])
            await eventually(lambda: results[4:] == [("broken",)])

    asyncio.run(main())
