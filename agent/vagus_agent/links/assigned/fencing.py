"""Decides whether to accept a `Desired` message. In this message, the controller assigns a path to each peer.

The agent refuses replayed messages, and messages from a controller that is no longer the leader. Such messages must not
change routes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from vagus_agent.config import Config
from vagus_protocol.messages import Desired


@dataclass(frozen=True, slots=True)
class AcceptedDesired:
    """The newest `Desired` message that the agent has accepted.

    `assignments` maps each peer to its last confirmed path. `trials` holds the moves that the controller has not
    confirmed yet, as {peer: new path}. `author` is the name and session ID of the controller that sent the message.
    """

    epoch: int = 0
    generation: int = 0
    assignments: Mapping[str, str] = field(default_factory=dict)
    trials: Mapping[str, str] = field(default_factory=dict)
    author: str = field(default="", compare=False)

    @property
    def term(self) -> tuple[int, int]:
        return self.epoch, self.generation


@dataclass(frozen=True, slots=True)
class Refusal:
    reason: str


def evaluate(desired: Desired, last: AcceptedDesired, config: Config) -> AcceptedDesired | Refusal:
    """Return the newly accepted state, or a `Refusal`. If `desired` repeats the last message, return `last` itself.

    The pair of numbers (epoch, generation) puts the controllers' decisions in order. A message is accepted only if all
    three conditions hold:

    - The message's (epoch, generation) is greater than the pair in `last`.
    - No other controller has used the same epoch.
    - All peers and paths in the message are in this node's configuration.
    """
    author = f"{desired.controller} {desired.session}".strip()
    term = (desired.epoch, desired.generation)
    confirmed = {peer: assignment.path for peer, assignment in desired.assignments.items() if not assignment.trial}
    trials = {peer: assignment.path for peer, assignment in desired.assignments.items() if assignment.trial}
    foreign = desired.epoch == last.epoch and last.author != "" and author != last.author
    if term == last.term and not foreign:
        if (confirmed, trials) == (_without_peers(last.assignments, last.trials), dict(last.trials)):
            return last
        return Refusal(
            f"epoch {term[0]} generation {term[1]} arrived twice with different content: two controllers share one "
            f"epoch (the second one is {desired.controller})"
        )
    if term < last.term:
        return Refusal(
            f"epoch {term[0]} generation {term[1]} from {desired.controller} is older than the accepted "
            f"{last.epoch}/{last.generation}: a replay, or a controller that is no longer the leader"
        )
    if foreign:
        return Refusal(
            f"epoch {desired.epoch} belongs to {last.author} here, but {author} also uses it: a new leader needs a "
            "higher epoch"
        )
    offered = {peer.name: [path.name for path in config.paths_to(peer)] for peer in config.peers}
    for peer, path in (confirmed | trials).items():
        if peer not in offered:
            return Refusal(f"peer {peer!r} is not in this node's configuration")
        if path not in offered[peer]:
            return Refusal(f"path {path!r} to {peer} is not configured here; available: {', '.join(offered[peer])}")
    # An unconfirmed move may have to be rolled back. Keep the previous confirmed path of each peer with such a move.
    confirmed |= {peer: path for peer, path in last.assignments.items() if peer in trials}
    return AcceptedDesired(desired.epoch, desired.generation, confirmed, trials, author)


def _without_peers(paths: Mapping[str, str], peers: Mapping[str, str]) -> dict[str, str]:
    return {peer: path for peer, path in paths.items() if peer not in peers}
