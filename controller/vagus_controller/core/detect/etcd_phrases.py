"""The phrases by which agents and etcd report what has no code. They are part of the protocol."""

from __future__ import annotations

from enum import StrEnum


class Phrase(StrEnum):
    # An agent before its first read: neither success nor failure.
    UNTRIED = "not tried yet"
    # etcd, to reads that wait while a leader is elected; the next one works.
    ELECTED = "leader changed"
    # Agents of release 0.1, of a member that does not answer.
    NO_ANSWER = "no answer"
    REFUSED = "refused the connection"
    CONNECTION_REFUSED = "connection refused"
