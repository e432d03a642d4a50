"""Tests which results of a lookup count as a failure of DNS."""

from __future__ import annotations

import socket

from vagus_agent.collectors.dns import DnsProbe


def test_dns_fails_only_after_it_has_worked_even_across_a_restart(tmp_path, monkeypatch):
    errors = [socket.EAI_AGAIN, socket.EAI_NONAME, socket.EAI_AGAIN]

    def look_up(*_):
        raise socket.gaierror(errors.pop(0), "")

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    assert [DnsProbe(str(tmp_path)).look_up() for _ in range(3)] == [None, True, False]
