"""Tests that a check is up exactly when its service works, against servers on loopback."""

from __future__ import annotations

import asyncio
import datetime
import gzip
import ssl
import struct
import subprocess
import sys
import warnings
import zlib
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from contract.agent.collectors.canned_server import http_response, serving
from contract.agent.collectors.check_network import Network, confined_network, redirect, run
from vagus_agent.collectors.checks import page, tls
from vagus_protocol import checks
from vagus_protocol.codec import encode
from vagus_protocol.messages import CheckFailure, CheckHint, Service

OK = b"HTTP/1.1 200 OK\r\n"


@pytest.fixture(autouse=True)
def network(monkeypatch: pytest.MonkeyPatch) -> Iterator[Network]:
    yield from confined_network(monkeypatch)


@pytest.fixture(autouse=True)
def consent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (file := tmp_path / "consent").touch()
    monkeypatch.setattr(page, "CONSENT_FILE", str(file))
    return file


def fetch(response: Any, text: str = "", **fields: Any) -> Service:
    async def main() -> Service:
        async with serving(response) as server:
            return await run(checks.with_text(f"http://127.0.0.1:{server.port}/", text), **fields)

    return asyncio.run(main())


@asynccontextmanager
async def listening(talk: Any) -> AsyncIterator[str]:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await talk(reader, writer)

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


def login(request: bytes) -> bytes:
    if b"\r\nCookie: session=1\r\n" in request:
        return http_response("200 OK")
    return redirect("/\r\nSet-Cookie: session=1; Path=/; HttpOnly")


SLOPPY = {
    "HTTP 1.0": b"HTTP/1.0 200 OK\r\n\r\n",
    "LF": b"HTTP/1.1 200 OK\nContent-Type: text/html\n\n",
    "mixed line ends": OK + b"Content-Type: text/html\n\n",
    "no reason": b"HTTP/1.1 200\r\n\r\n",
    "one long header": OK + b"Content-Security-Policy: " + b"a" * 100_000 + b"\r\n\r\n",
    "many headers": OK + b"Link: </a.css>\r\n" * 500 + b"\r\n",
    "early hints": b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n" + OK + b"\r\n",
    "bad line before a redirect": lambda request: (
        b"HTTP/1.1 302 Found\r\nX Cache : no\r\nLocation: /in\r\n\r\n" if b"GET / " in request else OK + b"\r\n"
    ),
    "only for HTML": lambda request: http_response("200 OK" if b"Accept: text/html" in request else "404 No"),
    "cookie": login,
    "unusual cookie": lambda request: (
        OK + b"\r\n"
        if b'\r\nCookie: id={"a": "\xe4"}\r\n' in request
        else b'HTTP/1.1 302 Found\r\nLocation: /\r\nSet-Cookie: id={"a": "\xe4"}; Partitioned\r\n\r\n'
    ),
    "padded status": b"HTTP/1.1  200  OK\r\n\r\n",
    "two lengths": OK + b"Content-Length: 0\r\nContent-Length: 1\r\n\r\n",
    "bad length": OK + b"Content-Length: none\r\n\r\n",
    "unknown coding": OK + b"Transfer-Encoding: identity\r\n\r\n",
}


@pytest.mark.parametrize("response", SLOPPY.values(), ids=SLOPPY)
def test_server_that_a_browser_reads_is_up(response: Any) -> None:
    result = fetch(response)
    assert (result.reason, result.status) == ("", 200)


def test_cookie_is_not_sent_to_another_host(network: Network) -> None:
    network.names["other.test"] = ["127.0.0.1"]

    async def main() -> None:
        async with (
            serving(http_response("200 OK")) as other,
            serving(redirect(f"http://other.test:{other.port}/\r\nSet-Cookie: session=1")) as first,
        ):
            assert (await run(f"http://127.0.0.1:{first.port}/")).ok
            assert b"session" not in other.requests[0]

    asyncio.run(main())


@pytest.mark.parametrize("attribute", ["Path=/other", "Max-Age=0", "Expires=Thu, 01 Jan 1970 00:00:00 GMT", "Secure"])
def test_cookie_is_sent_only_where_a_browser_sends_it(attribute: str) -> None:
    def answer(request: bytes) -> bytes:
        if request.startswith(b"GET / "):
            return redirect(f"/in\r\nSet-Cookie: old=1; {attribute}\r\nSet-Cookie: new=1")
        return http_response("200 OK" if b"\r\nCookie: new=1\r\n" in request else "403 No")

    assert fetch(answer).status == 200


def test_slow_lookup_counts_neither_against_the_timeout_nor_as_response_time(network: Network) -> None:
    network.names["photos.test"] = ["127.0.0.1"]
    network.dns_works.clear()

    async def main() -> None:
        asyncio.get_running_loop().call_later(2.5, network.dns_works.set)
        async with serving(login) as server:
            result = await run(f"http://photos.test:{server.port}/", timeout_s=2.0)
        assert (result.ok, network.lookups) == (True, ["photos.test"])
        assert result.latency_s < 2.0

    asyncio.run(main())


def test_trial_notices_an_answer_that_is_not_from_the_service(network: Network) -> None:
    network.names = {name: ["127.0.0.1"] for name in ("app.test", "auth.test")}

    async def main() -> None:
        async with serving(OK + b"\r\nSign in") as portal, serving() as app:
            url = f"http://app.test:{app.port}/"
            app.response = redirect(f"http://auth.test:{portal.port}/")
            assert (await run(url, is_trial=True)).hint == CheckHint.OTHER_SERVER
            assert (await run(checks.with_text(url, "Sonarr"))).failure == CheckFailure.NO_TEXT
            app.response = OK + b"\r\n<html><head>\n<title>Welcome to nginx!</title>"
            assert (await run(url, is_trial=True)).hint == CheckHint.DEFAULT_PAGE
            app.response = login
            assert (await run(url, is_trial=True)).hint == ""

    asyncio.run(main())


# --- texts -----------------------------------------------------------------------------------------------------------

CHUNKED = b"Transfer-Encoding: chunked\r\n"
KITCHEN = "Mum's Küche".encode()


def chunks(body: bytes, size: int) -> bytes:
    parts = (*(body[start : start + size] for start in range(0, len(body), size)), b"")
    return CHUNKED + b"\r\n" + b"".join(b"%x\r\n%b\r\n" % (len(part), part) for part in parts)


PAGES = {
    "many chunks": OK + chunks(b" " * 450_000 + KITCHEN, 20),
    "chunked twice": OK + CHUNKED + b"Content-Length: 1\r\n" + chunks(KITCHEN, 3),
    "deflate": OK + b"Content-Encoding: deflate\r\n\r\n" + zlib.compress(KITCHEN * 9),
    "raw deflate": OK + b"Content-Encoding: Deflate\r\n" + chunks(zlib.compress(KITCHEN * 9, wbits=-15), 1),
    "x-gzip": OK + b"Content-Encoding: x-gzip\r\n\r\n" + gzip.compress(KITCHEN * 9),
    "not compressed after all": OK + b"Content-Encoding: gzip\r\n\r\n" + KITCHEN,
    "shorter than announced": OK + b"Content-Length: 99\r\n\r\n" + KITCHEN,
    "broken after a chunk": OK + CHUNKED + b"\r\nc\r\n" + KITCHEN + b"\r\nzz\r\n",
    "UTF-16": OK + b"\r\n" + "Mum's Küche".encode("utf-16"),
    "UTF-8 under another name": OK + b"Content-Type: text/html; charset=iso-8859-1\r\n\r\n" + KITCHEN,
    "Latin 1 with entities": OK + "\r\nMum&#39;s Küche".encode("latin-1"),
    "plain": OK + "\r\n<h1>Mum's Küche</h1>".encode(),
    "split over chunks": OK + "Transfer-Encoding: chunked\r\n\r\n4\r\nMum'\r\n8\r\ns Küche\r\n0\r\n\r\n".encode(),
    "Latin 1": OK + "Content-Type: text/html; charset=iso-8859-1\r\n\r\nMum's Küche".encode("latin-1"),
    "unknown charset": OK + "Content-Type: text/html; charset=\0x\r\n\r\nMum's Küche".encode(),
    "entities": OK + b"\r\nMum&#39;s K&uuml;che",
    "gzip": OK + b"Content-Encoding: gzip\r\n\r\n" + gzip.compress("Mum's Küche".encode()),
    "late": OK + b"\r\n" + b" " * 400_000 + "Mum's Küche".encode(),
}


@pytest.mark.parametrize("response", PAGES.values(), ids=PAGES)
def test_text_must_be_in_the_page_and_stays_out_of_the_result(response: bytes) -> None:
    assert fetch(response, "Mum's Küche").ok
    missing = fetch(response, "Dad's")
    assert missing.failure == CheckFailure.NO_TEXT
    assert not any(word in encode(missing) for word in (b"Mum", b"Dad"))


@pytest.mark.parametrize(
    ("head", "charset", "text"),
    [
        ('<meta charset="Shift_JIS">', "shift_jis", "ログイン"),
        ('<meta http-equiv="Content-Type" content="text/html; charset=koi8-r">', "koi8-r", "Вход"),
        ("<meta charset=gb2312>", "gbk", "登錄"),
        ("", "cp1252", "21 °C"),
    ],
)
def test_text_is_found_in_the_charset_of_the_page(head: str, charset: str, text: str) -> None:
    assert fetch(OK + f"\r\n{head}<h1>{text}</h1>".encode(charset), text).ok


def test_text_is_not_found_in_other_letters_with_the_same_bytes() -> None:
    assert fetch(OK + "\r\n<meta charset=koi8-r>Küche".encode("cp1252"), "Küche").failure == CheckFailure.NO_TEXT


@pytest.mark.parametrize(
    ("head", "part"),
    [
        (b"", b" " * 9999),
        (CHUNKED, b"1;" + b"x" * 9999 + b"\r\n \r\n"),
        (b"Content-Encoding: deflate\r\n", b"\0\0\0\xff\xff" * 999),
    ],
    ids=["plain", "mostly framing", "empty blocks"],
)
def test_endless_page_is_read_only_up_to_the_limit(head: bytes, part: bytes) -> None:
    async def stream(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(OK + head + b"\r\n")
        with suppress(ConnectionError):
            while not writer.is_closing():
                writer.write(part)
                await writer.drain()

    async def main() -> None:
        async with listening(stream) as address:
            result = await run(checks.with_text(f"http://{address}/", "Photos"), timeout_s=30.0)
        assert result.failure == CheckFailure.NO_TEXT

    asyncio.run(main())


def test_check_without_a_text_or_a_cookie_loads_no_library_for_them() -> None:
    program = """
import asyncio, sys
from vagus_agent.collectors.checks.ordered import run_order
from vagus_protocol.messages import CheckOrder
result = asyncio.run(run_order(CheckOrder(name="web", target=sys.argv[1]), "id", is_trial=True))
print(result.ok, {"dns", "w3lib", "http.cookiejar", "http.client"} & sys.modules.keys())
"""

    async def main() -> bytes:
        async with serving(http_response("200 OK")) as server:
            argv = [sys.executable, "-c", program, f"http://127.0.0.1:{server.port}/"]
            return await asyncio.to_thread(subprocess.check_output, argv)

    assert asyncio.run(main()) == b"True set()\n"


@pytest.mark.parametrize(
    "response",
    [
        OK + b"X-Name: Photos\r\n\r\n",
        OK + b"\r\n" + b" " * checks.MAX_BODY_BYTES + b"Photos",
        OK + b"Content-Encoding: gzip\r\n\r\n" + gzip.compress(b" " * 20_000_000 + b"Photos"),
        OK + b"Content-Encoding: deflate\r\n\r\n" + zlib.compress(b" " * 20_000_000 + b"Photos", wbits=-15),
        OK + chunks(b" " * checks.MAX_BODY_BYTES + b"Photos", 100),
        OK + b"Transfer-Encoding: chunked\r\n\r\nPhotos\r\n",
    ],
    ids=["header", "too late", "compressed", "deflated", "chunked", "broken chunk"],
)
def test_text_is_searched_only_in_a_bounded_body(response: bytes) -> None:
    assert fetch(response, "Photos").failure == CheckFailure.NO_TEXT


@pytest.mark.parametrize(
    ("response", "failure"),
    [
        (OK + b"\r\nPhotos", ""),
        (OK + b"Content-Length: 2\r\n\r\nno", CheckFailure.NO_TEXT),
        (OK + b"Transfer-Encoding: chunked\r\n\r\n2\r\nno\r\n0\r\n\r\n", CheckFailure.NO_TEXT),
        (OK + b"Content-Length: 9\r\n\r\nno", CheckFailure.TIMEOUT),
    ],
)
def test_text_check_does_not_wait_for_the_server_to_close(response: bytes, failure: str) -> None:
    async def keep_open(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(response)
        await reader.read()

    async def main() -> None:
        async with listening(keep_open) as address:
            result = await run(checks.with_text(f"http://{address}/", "Photos"), timeout_s=2.0)
        assert result.failure == failure

    asyncio.run(main())


def test_private_page_reveals_nothing_without_the_nodes_consent(consent: Path) -> None:
    consent.unlink()
    results = [fetch(OK + b"\r\nsecret", text) for text in ("secret", "other")]
    assert results[0] == results[1]
    assert results[0].failure == CheckFailure.NOT_ALLOWED
    assert checks.CONSENT_COMMAND in results[0].reason


# --- ports -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("greeting", "failure"), [(b"", CheckFailure.CLOSED), (b"220 ready\r\n", "")])
def test_port_that_closes_without_a_word_is_down(greeting: bytes, failure: str) -> None:
    async def greet(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(greeting)

    async def main() -> None:
        async with listening(greet) as address:
            assert (await run(address)).failure == failure

    asyncio.run(main())


def test_port_check_ends_the_handshake_of_mysql() -> None:
    received: list[tuple[int, bytes]] = []

    async def database(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for sequence, payload in ((0, b"\x0a5.5.5-10.11.6-MariaDB\0\1\0\0\0"), (2, b"\xfeclient_ed25519\0")):
            writer.write(struct.pack("<HxB", len(payload), sequence) + payload)
            length, number = struct.unpack("<HxB", await reader.readexactly(4))
            received.append((number, (await reader.readexactly(length))[32:]))
        writer.write(b"\3\0\0\4\xff\x15\x04")

    async def main() -> None:
        async with listening(database) as address:
            assert (await run(address)).ok

    asyncio.run(main())
    assert received == [(1, b"vagus-check\0\0mysql_native_password\0"), (3, b"")]


# --- certificates ----------------------------------------------------------------------------------------------------


def server_context(folder: Path, issuer: str = "nas", days: int = 2) -> ssl.SSLContext:
    """Return a context with a new certificate for 127.0.0.1, which is self-signed unless it names an `issuer`."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
    names = (x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)]) for name in (issuer, "nas"))
    period = now - datetime.timedelta(hours=1), now + datetime.timedelta(days=days)
    builder = x509.CertificateBuilder(*names, key.public_key(), x509.random_serial_number(), *period)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))]), False)
    pem, file = serialization.Encoding.PEM, folder / "server.pem"
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    file.write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(pem) + private)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file)
    return context


async def visit(context: ssl.SSLContext, pin: str = "", *, accepts: bool = True) -> tuple[Service, list[bytes]]:
    async with serving(http_response("200 OK"), context=context) as server:
        result = await run(f"https://127.0.0.1:{server.port}/token", accept_self_signed=accepts, certificate=pin)
        return result, server.requests


@pytest.mark.parametrize(
    ("before", "after", "is_same"),
    [
        ({}, {}, False),
        ({"issuer": "Caddy"}, {"issuer": "Caddy"}, True),
        ({"issuer": "Caddy"}, {"issuer": "Other"}, False),
        ({"issuer": "Proxmox", "days": 730}, {"issuer": "Proxmox", "days": 730}, False),
    ],
    ids=["self-signed", "renewed automatically", "other issuer", "long-lived"],
)
def test_server_with_another_certificate_is_down_and_gets_no_request(
    tmp_path: Path, before: dict[str, Any], after: dict[str, Any], is_same: bool
) -> None:
    async def main() -> None:
        accepted = server_context(tmp_path, **before)
        pin = (await visit(accepted))[0].certificate
        assert (await visit(accepted, pin))[0].ok
        result, requests = await visit(server_context(tmp_path, **after), pin)
        assert (result.failure, len(requests)) == (("", 1) if is_same else (CheckFailure.CHANGED_CERTIFICATE, 0))
        assert (result.certificate == pin) == is_same

    asyncio.run(main())


def test_pinned_certificate_may_be_replaced_with_a_valid_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    context = server_context(tmp_path)
    trusting = ssl.create_default_context(cafile=tmp_path / "server.pem")
    monkeypatch.setattr(tls, "_verifying_context", lambda _: trusting)
    assert asyncio.run(visit(context, "0" * 64))[0].ok


def with_tls_1_0(context: ssl.SSLContext) -> ssl.SSLContext:
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1
    return context


def test_printer_with_tls_1_0_is_up_until_its_certificate_changes(tmp_path: Path) -> None:
    result, _ = asyncio.run(visit(with_tls_1_0(server_context(tmp_path))))
    assert result.ok
    result, requests = asyncio.run(visit(with_tls_1_0(server_context(tmp_path)), result.certificate))
    assert (result.failure, requests) == (CheckFailure.CHANGED_CERTIFICATE, [])


@pytest.fixture
def issue(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., ssl.SSLContext]]:
    """Yield a function that returns a server's context, with a certificate from a CA that the node trusts."""

    def openssl(*options: str) -> None:
        argv = ["openssl", "req", "-x509", "-nodes", "-days", "200", *options]
        subprocess.run(argv, cwd=tmp_path, capture_output=True, check=True)

    def context(key: str = "rsa:2048", digest: str = "-sha256", ciphers: str = "DEFAULT") -> ssl.SSLContext:
        openssl(
            *("-CA", "ca.crt", "-CAkey", "ca.key", "-newkey", key, digest, "-subj", "/CN=nas"),
            *("-addext", "subjectAltName=IP:127.0.0.1", "-keyout", "nas.key", "-out", "nas.crt"),
        )
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.maximum_version = ssl.TLSVersion.TLSv1_2
        server.set_ciphers(f"{ciphers}:@SECLEVEL=0")
        server.load_cert_chain(tmp_path / "nas.crt", tmp_path / "nas.key")
        return server

    openssl("-newkey", "rsa:2048", "-subj", "/CN=CA", "-keyout", "ca.key", "-out", "ca.crt")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.crt"))
    tls._verifying_context.cache_clear()
    yield context
    tls._verifying_context.cache_clear()


@pytest.mark.parametrize("ciphers", ["DEFAULT", "AES128-SHA"])
def test_valid_certificate_is_trusted_with_the_ciphers_that_browsers_accept(
    issue: Callable[..., ssl.SSLContext], ciphers: str
) -> None:
    assert asyncio.run(visit(issue(ciphers=ciphers), accepts=False))[0].ok


@pytest.mark.parametrize(
    "weaken",
    [
        lambda issue: issue(digest="-md5"),
        lambda issue: issue(digest="-sha1"),
        lambda issue: issue(key="rsa:1024"),
        lambda issue: with_tls_1_0(issue()),
    ],
    ids=["MD5", "SHA-1", "short key", "TLS 1.0"],
)
def test_server_that_could_be_forged_gets_no_request_until_the_owner_accepts_it(
    issue: Callable[..., ssl.SSLContext], weaken: Callable[..., ssl.SSLContext]
) -> None:
    context = weaken(issue)
    result, requests = asyncio.run(visit(context, accepts=False))
    assert (result.failure, requests) == (CheckFailure.UNTRUSTED_CERTIFICATE, [])
    result, requests = asyncio.run(visit(context, "0" * 64))
    assert (result.failure, requests) == (CheckFailure.CHANGED_CERTIFICATE, [])
    assert asyncio.run(visit(context, result.certificate))[0].ok


# --- redirects between TLS servers -----------------------------------------------------------------------------------


async def follow(*contexts: ssl.SSLContext | None, pin: str = "", ends_at: str = "/token") -> tuple[Service, int]:
    """Check a chain of servers that redirect to each other. Return the result, and how many servers got a request."""
    async with AsyncExitStack() as stack:
        servers, response, path = [], http_response("200 OK"), ends_at
        for context in reversed(contexts):
            servers.append(await stack.enter_async_context(serving(response, context=context)))
            url = f"http{'s' * bool(context)}://127.0.0.1:{servers[-1].port}{path}"
            response, path = redirect(url), "/token"
        result = await run(url, accept_self_signed=True, certificate=pin)
        return result, sum(bool(server.requests) for server in servers)


def outcome(*contexts: ssl.SSLContext | None, **options: str) -> tuple[str, int]:
    result, requests = asyncio.run(follow(*contexts, **options))
    return result.failure, requests


def test_redirect_target_that_was_not_accepted_is_down_and_gets_no_request(tmp_path: Path) -> None:
    nas, other = server_context(tmp_path), server_context(tmp_path)
    pin = asyncio.run(follow(nas))[0].certificate
    assert outcome(nas, other, pin=pin) == (CheckFailure.CHANGED_CERTIFICATE, 1)
    assert outcome(None, other, pin=pin) == (CheckFailure.CHANGED_CERTIFICATE, 1)


def test_redirects_within_the_pinned_device_need_no_other_pin(tmp_path: Path) -> None:
    nas = server_context(tmp_path)
    pin = asyncio.run(follow(nas))[0].certificate
    for chain in (None, nas), (nas, nas):
        assert asyncio.run(follow(*chain))[0].certificate == pin
        assert outcome(*chain, pin=pin) == ("", 2)


def test_redirect_to_a_valid_certificate_is_up_after_its_renewal(
    tmp_path: Path, issue: Callable[..., ssl.SSLContext]
) -> None:
    nas = server_context(tmp_path)
    pin = asyncio.run(follow(nas, issue()))[0].certificate
    assert pin == asyncio.run(follow(nas))[0].certificate
    assert outcome(nas, issue(), pin=pin) == ("", 2)


def test_self_signed_login_portal_is_pinned_with_the_service(tmp_path: Path) -> None:
    nas, portal, other = (server_context(tmp_path) for _ in range(3))
    pin = asyncio.run(follow(nas, portal))[0].certificate
    again, _ = asyncio.run(follow(nas, portal, nas, pin=pin))
    assert (again.ok, again.certificate) == (True, pin)
    assert outcome(nas, pin=pin) == ("", 1)
    assert outcome(nas, other, pin=pin) == (CheckFailure.CHANGED_CERTIFICATE, 1)
    assert outcome(portal, pin=pin) == (CheckFailure.CHANGED_CERTIFICATE, 0)
    assert outcome(nas, portal, other) == (CheckFailure.BAD_REDIRECT, 2)


@pytest.mark.parametrize(
    ("path", "expected"),
    [("/token", (CheckFailure.BAD_REDIRECT, 1)), ("/?next=%2Ftoken", (CheckFailure.BAD_REDIRECT, 1)), ("/in", ("", 2))],
)
def test_https_url_is_not_passed_to_another_server_without_tls(
    tmp_path: Path, path: str, expected: tuple[str, int]
) -> None:
    assert outcome(server_context(tmp_path), None, ends_at=path) == expected


def test_service_behind_a_proxy_may_redirect_to_port_80_of_its_host() -> None:
    origin = checks.CheckTarget("https", "nas", 443, "/app")
    assert not page._exposes_url(origin, checks.CheckTarget("http", "nas", 80, "/app/"))
    assert page._exposes_url(origin, checks.CheckTarget("http", "other", 80, "/app/"))


# --- ping ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("host", ["127.0.0.7", "[::1]"])
def test_ping_is_answered(host: str) -> None:
    result = asyncio.run(run(f"ping://{host}"))
    assert (result.reason, result.latency_s is not None) == ("", True)
