"""Tests which results of a lookup count as a failure of DNS."""

from __future__ import annotations

import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from vagus_agent.collectors.dns import DnsProbe


def script_lookups(monkeypatch, errors):
    """Make lookups of names fail with each of the `errors` in turn, where 0 is a success."""
    real = socket.getaddrinfo

    def look_up(host, *arguments, **options):
        if options.get("flags") == socket.AI_NUMERICHOST:
            return real(host, *arguments, **options)
        if error := errors.pop(0):
            raise socket.gaierror(error, "")
        return []

    monkeypatch.setattr(socket, "getaddrinfo", look_up)


def test_dns_fails_only_after_it_has_worked_even_across_a_restart(tmp_path, monkeypatch):
    script_lookups(monkeypatch, [socket.EAI_AGAIN, 0, socket.EAI_AGAIN])
    assert [DnsProbe(str(tmp_path)).look_up() for _ in range(3)] == [None, True, False]


@pytest.mark.parametrize(
    ("code", "answers", "works"),
    [(3, 0, True), (0, 0, True), (2, 0, False), (5, 0, False), (0, 1, False)],
    ids=["filtered", "no address", "SERVFAIL", "refused", "only the system's resolver fails"],
)
def test_unknown_name_is_an_answer_only_if_the_server_confirms_it(tmp_path, monkeypatch, code, answers, works):
    script_lookups(monkeypatch, [0, socket.EAI_NONAME])
    (tmp_path / "resolv.conf").write_text("# nameserver 127.0.0.2\nnameserver 127.0.0.1\n")
    with socket.socket(type=socket.SOCK_DGRAM) as server, ThreadPoolExecutor() as pool:
        server.bind(("127.0.0.1", 0))
        server.settimeout(30)
        probe = DnsProbe(str(tmp_path), f"{tmp_path}/resolv.conf", server.getsockname()[1])
        assert probe.look_up()
        result = pool.submit(probe.look_up)
        query, client = server.recvfrom(512)
        server.sendto(query[:2] + bytes([0x81, 0x80 | code, 0, 1, 0, answers]) + query[8:], client)
        assert result.result() is works


@pytest.mark.parametrize(
    ("flags", "question"),
    [(b"\x83\x80", b"example"), (b"\x01\x00", b"example"), (b"\x81\x83", b"another")],
    ids=["truncated", "echo", "other question"],
)
def test_only_a_whole_reply_to_the_question_confirms_an_unknown_name(tmp_path, monkeypatch, flags, question):
    script_lookups(monkeypatch, [socket.EAI_NONAME])
    (tmp_path / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    with socket.socket(type=socket.SOCK_DGRAM) as server, ThreadPoolExecutor() as pool:
        server.bind(("127.0.0.1", 0))
        server.settimeout(30)
        result = pool.submit(DnsProbe(str(tmp_path), f"{tmp_path}/resolv.conf", server.getsockname()[1]).gets_answer)
        query, client = server.recvfrom(512)
        server.sendto(query[:2] + flags + query[4:].replace(b"example", question), client)
        assert result.result() is False
