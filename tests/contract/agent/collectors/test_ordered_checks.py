"""Tests the checks that the controller orders, against servers on loopback. No test connects to any other address."""

from __future__ import annotations

import asyncio
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from contract.agent.collectors.canned_server import http_response, self_signed, serving
from contract.agent.collectors.check_network import Network, confined_network, redirect, run
from vagus_agent.collectors.checks import datagrams, records, scheduler
from vagus_agent.collectors.checks.service import ServiceChecks
from vagus_lab.polling import eventually
from vagus_protocol import checks
from vagus_protocol.codec import encode
from vagus_protocol.messages import CheckFailure, CheckHint, CheckOrder, CheckTrial


@pytest.fixture(autouse=True)
def network(monkeypatch: pytest.MonkeyPatch) -> Iterator[Network]:
    yield from confined_network(monkeypatch)


def test_check_follows_redirects_and_returns_no_content(network: Network) -> None:
    network.names["secret.test"] = ["fe80::1", "::1", "127.0.0.1"]

    async def main() -> None:
        async with (
            serving(http_response("401 secret\r\nX-Secret: secret") + b"secret") as last,
            serving(redirect(f"http://secret.test:{last.port}/log in")) as first,
        ):
            url = f"http://127.0.0.1:{first.port}"
            result = await run(url)
            assert result.reason == f"the redirect target of 127.0.0.1:{first.port} returned 401"
            assert (result.failure, result.status) == (CheckFailure.STATUS, 401)
            assert b"secret" not in encode(result).lower()
            assert last.requests[0].startswith(b"GET /log%20in HTTP/1.1\r\n")
            assert f"\r\nHost: secret.test:{last.port}\r\n".encode() in last.requests[0]
            assert (network.lookups, network.connections) == (["secret.test"], ["127.0.0.1", "::1", "127.0.0.1"])
            assert (await run(url, status=401)).ok
            assert (await run(url, status=302)).ok
            assert (await run(f"127.0.0.1:{first.port}")).ok
        assert (await run(url)).failure == CheckFailure.REFUSED

    asyncio.run(main())


@pytest.mark.parametrize(
    "host",
    ["169.254.1.1", "[fe80::1]", "[::ffff:a9fe:101]", "0xa9fe0101", "169.254.257", "v4.test", "v6.test", "mapped.test"],
)
def test_link_local_target_is_refused_before_any_connection(
    network: Network, host: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def record(*arguments: Any) -> None:
        network.connections.append(str(arguments[-1]))

    monkeypatch.setattr(datagrams, "_ping", record)
    monkeypatch.setattr(records, "require_record", record)
    network.names = {"v4.test": ["169.254.1.1"], "v6.test": ["fe80::1%1"], "mapped.test": ["::ffff:169.254.1.1"]}

    async def main() -> None:
        assert (await run(f"{host}:80")).failure in (CheckFailure.LINK_LOCAL, CheckFailure.INVALID)
        for target in (f"ping://{host}", f"dns://{host}/example.org", checks.with_text(f"http://{host}/", "x")):
            assert (await run(target)).failure in (CheckFailure.LINK_LOCAL, CheckFailure.INVALID)
        async with serving(redirect(f"//{host}/")) as server:
            result = await run(f"http://127.0.0.1:{server.port}/")
        assert result.failure in (CheckFailure.LINK_LOCAL, CheckFailure.BAD_REDIRECT)

    asyncio.run(main())
    assert network.connections == ["127.0.0.1"]


@pytest.mark.parametrize(
    ("response", "failure", "requests"),
    [
        (redirect("/again"), CheckFailure.BAD_REDIRECT, checks.MAX_REDIRECTS + 1),
        (redirect("mailto:25"), CheckFailure.BAD_REDIRECT, 1),
        (redirect("http://[broken"), CheckFailure.BAD_REDIRECT, 1),
        (b"HTTP/1.1 200 OK\r\n" + b"X: y\r\n" * 60_000 + b"\r\n", CheckFailure.NOT_HTTP, 1),
        (b"HTTP/1.1 100 Continue\r\n\r\n" * 50 + http_response("200 OK"), CheckFailure.NOT_HTTP, 1),
    ],
    ids=["loop", "scheme", "malformed", "headers", "informational"],
)
def test_misbehaving_server_fails_the_check(response: bytes, failure: CheckFailure, requests: int) -> None:
    async def main() -> None:
        async with serving(response) as server:
            assert (await run(f"http://127.0.0.1:{server.port}/")).failure == failure
            assert len(server.requests) == requests

    asyncio.run(main())


def test_server_that_drips_its_response_cannot_extend_the_timeout() -> None:
    async def drip(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            for byte in http_response("200 OK"):
                writer.write(bytes([byte]))
                await asyncio.sleep(0.05)

    async def main() -> None:
        async with await asyncio.start_server(drip, "127.0.0.1", 0) as server:
            result = await run(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/", timeout_s=1.0)
        assert (result.failure, result.hint) == (CheckFailure.TIMEOUT, CheckHint.SLOW)

    asyncio.run(main())


def test_hanging_lookups_time_out_and_use_a_bounded_number_of_threads(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checks, "LOOKUPS_S", 0.4)
    network.dns_works.clear()

    async def main() -> None:
        results = await asyncio.gather(*(run(f"host{number // 2}.test:80") for number in range(64)))
        assert {each.failure for each in results} == {CheckFailure.NO_ADDRESS}
        await eventually(lambda: len(network.lookups) >= 16)
        assert len(network.lookups) == len(set(network.lookups)) == 16

    asyncio.run(main())


def test_self_signed_certificate_passes_only_if_accepted_and_its_expiry_is_reported(tmp_path: Path) -> None:
    certificate = self_signed(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, certificate.with_suffix(".key"))

    async def main() -> None:
        async with serving(http_response("200 OK"), context=context) as server:
            url = f"https://127.0.0.1:{server.port}/"
            assert (await run(url)).failure == CheckFailure.UNTRUSTED_CERTIFICATE
            result = await run(url, accept_self_signed=True)
        assert (result.ok, result.certificate_lifetime_s) == (True, 2 * 86_400)
        assert result.certificate_expires_s == pytest.approx(2 * 86_400, abs=120)

    asyncio.run(main())


def settings(folder: Path, *, accepts: bool = True) -> Any:
    return SimpleNamespace(state_dir=str(folder), accept_checks=accepts, checks=())


async def started(folder: Path, *, accepts: bool = True) -> ServiceChecks:
    orders = ServiceChecks(settings(folder, accepts=accepts), "session", lambda *_: None, lambda: None)
    await orders.start()
    return orders


def test_orders_survive_a_restart_until_the_node_refuses_them(tmp_path: Path) -> None:
    file = tmp_path / "checks.json"

    async def main() -> None:
        async with serving() as server:
            order = CheckOrder(name="web", target=f"127.0.0.1:{server.port}")
            file.write_text("{corrupt")
            (await started(tmp_path)).on_orders((order,), ())
            await eventually(lambda: order.target in file.read_text())
            restarted = await started(tmp_path)
            restarted.on_orders(None, ())
            await eventually(restarted.latest)
            assert [(each.ok, each.order) for each in restarted.latest()] == [(True, checks.revision(order))]
            restarted.reconfigure(settings(tmp_path, accepts=False))
            assert restarted.latest() == ()
            await eventually(lambda: not file.exists())
            restarted.reconfigure(settings(tmp_path))
            await eventually(restarted.latest)

    asyncio.run(main())


def test_trial_runs_once_and_only_in_the_agent_process_that_it_names(tmp_path: Path, network: Network) -> None:
    async def main() -> None:
        async with serving() as server:
            order = CheckOrder(name="web", target=f"127.0.0.1:{server.port}")
            trials = [CheckTrial(id=session, session=session, check=order) for session in ("earlier", "session")]
            orders, refusing = await started(tmp_path), await started(tmp_path, accepts=False)
            refusing.on_orders((order,), trials)
            orders.on_orders((), trials)
            await eventually(orders.trial_results)
            orders.on_orders((), trials)
            assert [(each.order, each.ok) for each in orders.trial_results()] == [("session", True)]
            assert (len(network.connections), refusing.latest(), refusing.trial_results()) == (1, (), ())

    asyncio.run(main())


def test_agent_limits_the_number_and_rate_of_checks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scheduler, "_GAP_S", 0.01)
    many = tuple(CheckOrder(name=f"web {number}", target="invalid") for number in range(100))

    async def main() -> None:
        orders, began = await started(tmp_path), asyncio.get_running_loop().time()
        orders.on_orders(many, ())
        assert len(asyncio.all_tasks()) <= checks.MAX_CHECKS_PER_NODE + 2
        await eventually(lambda: len(orders.latest()) == checks.MAX_CHECKS_PER_NODE)
        assert asyncio.get_running_loop().time() - began >= 0.3

    asyncio.run(main())


def test_node_without_checks_imports_and_starts_nothing(tmp_path: Path) -> None:
    program = """
import asyncio, sys, types
import vagus_agent.daemon
from vagus_agent.collectors.checks.service import ServiceChecks
async def main():
    config = types.SimpleNamespace(state_dir=sys.argv[1], accept_checks=True, checks=())
    orders = ServiceChecks(config, "s", print, print)
    await orders.start()
    orders.on_orders((), ())
    needless = ("vagus_protocol.checks", "vagus_agent.collectors.checks.run")
    print(len(asyncio.all_tasks()), [name for name in needless if name in sys.modules])
asyncio.run(main())
"""
    output = subprocess.run([sys.executable, "-c", program, tmp_path], capture_output=True, text=True, check=True)
    assert (output.stdout, list(tmp_path.iterdir())) == ("1 []\n", [])
