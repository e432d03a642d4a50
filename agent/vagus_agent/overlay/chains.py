"""Names Tailscale's firewall chains, and recognizes the rules that vagus has added to them."""

from __future__ import annotations

from typing import Final

INPUT, FORWARD = "ts-input", "ts-forward"

TABLE: Final = "filter"
COMMENT: Final = "vagus: backup"


def is_own_rule(comment: str, expressions: bytes) -> bool:
    # The comment is normally an attribute of the rule. But Kubernetes' network policy controller rewrites the table
    # with iptables-restore, which moves the comment into the rule's expressions.
    return comment == COMMENT or COMMENT.encode() in expressions
