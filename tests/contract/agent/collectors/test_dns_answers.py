"""Tests which replies of a name server on loopback count as a record, for a DNS check and for a repair."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing
from ipaddress import ip_address

import dns.flags
import dns.message
import dns.rcode
import dns.rrset
import pytest

from contract.agent.collectors.check_network import run
from support.in_event_loop import in_event_loop
from vagus_agent.repair.root import line
from vagus_protocol.messages import CheckFailure

# Returns the packets that answer a query.
Answer = Callable[[dns.message.Message], list[bytes]]
ADDRESS = "nas.lan. A 192.0.2.5"
ALIASES = "nas.lan. CNAME a.lan.", "a.lan. CNAME b.lan."


def reply(*records: str, code: str = "NOERROR", flags: int = 0) -> Answer:
    def answer(query: dns.message.Message) -> list[bytes]:
        response = dns.message.make_response(query)
        response.set_rcode(dns.rcode.from_text(code))
        response.flags |= flags
        response.answer = [dns.rrset.from_text(name, 60, "IN", *rest) for name, *rest in map(str.split, records)]
        return [response.to_wire()]

    return answer


@asynccontextmanager
async def name_server(udp: Answer, tcp: Answer | None = None, host: str = "127.0.0.1") -> AsyncIterator[int]:
    """Yield the port. Without `tcp`, the port is reserved but refuses connections."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        assert tcp is not None
        with closing(writer):
            query = await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
            writer.write(b"".join(len(each).to_bytes(2) + each for each in tcp(dns.message.from_wire(query))))

    class Datagrams(asyncio.DatagramProtocol):
        def datagram_received(self, data: bytes, client: tuple[str, int]) -> None:
            for packet in udp(dns.message.from_wire(data)):
                transport.sendto(packet, client)

    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(await asyncio.start_server(serve, host, 0, start_serving=bool(tcp)))
        port = server.sockets[0].getsockname()[1]
        transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(Datagrams, (host, port))
        stack.callback(transport.close)
        yield port


TRUNCATED = reply(flags=dns.flags.TC)
# The server's answers over UDP and TCP, the type to ask for, and the words of the failure, if any.
CASES = {
    "address": (reply(ADDRESS), None, "A", ""),
    "capital letters": (reply("NAS.Lan. A 192.0.2.5"), None, "A", ""),
    "aliases": (reply(*ALIASES, "b.lan. A 192.0.2.5"), None, "A", ""),
    "aliases without an address": (reply(*ALIASES), None, "A", "no such record"),
    "address of another name": (reply(*ALIASES, "c.lan. A 192.0.2.5"), None, "A", "no such record"),
    "loop of aliases": (reply(*ALIASES, "b.lan. CNAME nas.lan."), None, "A", "no such record"),
    "only IPv6": (reply(*ALIASES, "b.lan. AAAA 2001:db8::5"), None, "A", "no such record"),
    "IPv6": (reply(*ALIASES, "b.lan. AAAA 2001:db8::5"), None, "AAAA", ""),
    "empty": (reply(), None, "A", "no such record"),
    "alias of an unknown name": (reply(*ALIASES, code="NXDOMAIN"), None, "A", "NXDOMAIN"),
    "failure": (reply(code="SERVFAIL"), None, "A", "SERVFAIL"),
    "other error": (reply(code="NOTIMP"), None, "A", "DNS error 4"),
    "truncated, then an address": (TRUNCATED, reply(ADDRESS), "A", ""),
    "truncated, then unknown": (TRUNCATED, reply(code="NXDOMAIN"), "A", "NXDOMAIN"),
    "truncated, then closed": (TRUNCATED, lambda _: [], "A", "truncated"),
    "truncated without TCP": (TRUNCATED, None, "A", "truncated"),
}


@pytest.mark.parametrize(("udp", "tcp", "kind", "words"), CASES.values(), ids=CASES)
@in_event_loop
async def test_only_a_record_of_the_wanted_name_and_type_counts(
    udp: Answer, tcp: Answer | None, kind: str, words: str
) -> None:
    async with name_server(udp, tcp) as port:
        result = await run(f"dns://127.0.0.1:{port}/nas.lan?type={kind}")
        addresses = await asyncio.to_thread(line.query, ip_address("127.0.0.1"), "nas.lan", kind, port)
    assert (result.failure, words in result.reason) == (CheckFailure.NO_RECORD if words else "", True)
    assert addresses == ([] if words else [ip_address("192.0.2.5" if kind == "A" else "2001:db8::5")])


@pytest.mark.parametrize(
    ("answer", "question"),
    [
        (reply(*ALIASES), "nas.lan?type=cname"),
        (reply("5.2.0.192.in-addr.arpa. PTR nas.lan."), "192.0.2.5?type=PTR"),
        (reply(ADDRESS, flags=dns.flags.TC), "nas.lan"),
        (lambda query: [reply(ADDRESS)(query)[0] + bytes(9)], "nas.lan."),
    ],
    ids=["alias", "pointer", "truncated after the record", "padded"],
)
@pytest.mark.parametrize("host", ["127.0.0.1", "[::1]"])
@in_event_loop
async def test_check_passes_on_a_record(answer: Answer, question: str, host: str) -> None:
    async with name_server(answer, host=host.strip("[]")) as port:
        assert (await run(f"dns://{host}:{port}/{question}")).reason == ""


@in_event_loop
async def test_check_ignores_replies_to_other_queries_and_repeats_its_own() -> None:
    queries = []

    def answer(query: dns.message.Message) -> list[bytes]:
        queries.append(query)
        other_id = dns.message.make_query("nas.lan", "A", id=query.id ^ 1)
        other_name = dns.message.make_query("tv.lan", "A", id=query.id)
        strays = [*reply(ADDRESS)(other_id), *reply("tv.lan. A 192.0.2.6")(other_name), *TRUNCATED(other_id), b"?"]
        return strays + (reply(code="REFUSED")(query) if len(queries) > 1 else [])

    async with name_server(answer) as port:
        assert "REFUSED" in (await run(f"dns://127.0.0.1:{port}/nas.lan")).reason


@in_event_loop
async def test_check_of_a_closed_port_is_refused() -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as reserved:
        reserved.bind(("127.0.0.1", 0))
        # A connected socket refuses every other sender.
        reserved.connect(reserved.getsockname())
        assert (await run(f"dns://127.0.0.1:{reserved.getsockname()[1]}/nas.lan")).failure == CheckFailure.REFUSED
