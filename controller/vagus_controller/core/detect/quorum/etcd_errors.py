"""Error phrases from agents and etcd that have no error code. They are part of the protocol."""

from __future__ import annotations

from enum import StrEnum


class EtcdError(StrEnum):
    # Sent by an agent before its first etcd read, so it means neither success nor failure.
    UNTRIED = "not tried yet"
    # etcd's error for reads that were pending during a leader election. The next read succeeds.
    ELECTED = "leader changed"
    # Release 0.1 agents use these phrases for an etcd member that does not answer.
    NO_ANSWER = "no answer"
    REFUSED = "refused the connection"
    CONNECTION_REFUSED = "connection refused"
