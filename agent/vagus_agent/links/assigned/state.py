"""The content of the agent's state.json."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

TrialState = Literal["pending", "verified", "failed", "reverted"]


class SavedTrial(Struct, frozen=True, omit_defaults=True):
    """A move that the controller has not confirmed, as saved on disk.

    `running` becomes False when the agent stops waiting for the confirmation. `state` and `reason` are saved only then.
    """

    path: str
    epoch: int
    generation: int
    within_s: float
    running: bool = True
    state: TrialState = "pending"
    reason: str = ""


class SelectorState(Struct, frozen=True):
    """The state that survives a restart: the controller's last accepted decisions and the agent's own moves.

    `assignments` maps each peer to its last confirmed path. `trials` holds the moves that are not confirmed yet.
    `reflex` holds the moves that the agent made on its own, as {peer: path}. `pinned` lists the peers whose assigned
    path an operator has chosen, or has forbidden vagus to change. `provisional` lists the peers that use a standby path
    only until the primary path answers. `lossy` lists the links that have not proven their recovery, as (peer, path).
    """

    epoch: int = 0
    generation: int = 0
    author: str = ""
    assignments: dict[str, str] = {}
    reflex: dict[str, str] = {}
    trials: dict[str, SavedTrial] = {}
    pinned: tuple[str, ...] = ()
    provisional: tuple[str, ...] = ()
    lossy: tuple[tuple[str, str], ...] = ()
