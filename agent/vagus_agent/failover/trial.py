"""A trial: a provisional move to a path, which is verified with real packets and waits for confirmation.

accepted ─► kernel applied ─► packets and service checks ─► verified | failed ─► confirmed (forgotten)
    └────────────────────── not confirmed within `within_s` ──────────────────► reverted, or kept as a reflex
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from msgspec import Struct

from vagus_protocol.messages import Verification

TrialState = Literal["pending", "verified", "failed", "reverted"]


class SavedTrial(Struct, frozen=True, omit_defaults=True):
    """An unconfirmed move (a trial) as saved on disk. `state` and `reason` apply only once the trial has ended."""

    path: str
    epoch: int
    generation: int
    within_s: float
    running: bool = True
    state: TrialState = "pending"
    reason: str = ""


@dataclass(slots=True)
class Trial:
    """The state of one move that the controller has not confirmed yet.

    `epoch` and `generation` identify the controller's decision that started the move. The agent waits `within_s`
    seconds for the confirmation, until `deadline`.
    """

    path: str
    epoch: int
    generation: int
    within_s: float
    deadline: float
    running: bool = True
    state: TrialState = "pending"
    reason: str = "not applied yet"
    failed_checks: tuple[str, ...] = ()
    # The progress of verifying the move: whether it has `started`, the result of the packet test (`proof`), and whether
    # the service checks have run (`checked`).
    started: bool = False
    proof: str = ""
    checked: bool = False
    # For how many seconds the move interrupted traffic. This is measured only in a drill (a rehearsed failover).
    gap_s: float | None = None

    @classmethod
    def from_saved(cls, saved: SavedTrial, now: float) -> Trial:
        """Restore a saved trial after a restart. If it was running, its timeout and its verification start over."""
        trial = cls(saved.path, saved.epoch, saved.generation, saved.within_s, now + saved.within_s)
        if not saved.running:
            trial.running, trial.state, trial.reason = False, saved.state, saved.reason
        return trial

    def to_saved(self) -> SavedTrial:
        if self.running:
            return SavedTrial(self.path, self.epoch, self.generation, self.within_s)
        return SavedTrial(self.path, self.epoch, self.generation, self.within_s, False, self.state, self.reason)

    def to_message(self) -> Verification:
        return Verification(
            path=self.path,
            epoch=self.epoch,
            generation=self.generation,
            state=self.state,
            reason=self.reason[:1000],
            failed_checks=self.failed_checks,
            gap_s=self.gap_s,
        )

    # --- verification ------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Record that the kernel uses the trial's path, and that the packet test and service checks have started."""
        self.started = True
        self.reason = "testing the kernel's route"

    def record_proof(self, proof: str) -> None:
        self.proof = proof
        self._conclude()

    def record_checks(self, failed_checks: tuple[str, ...]) -> None:
        """Record that the service checks have run. `failed_checks` passed before the move but fail now."""
        self.checked, self.failed_checks = True, failed_checks
        self._conclude()

    def fail(self, reason: str) -> None:
        self.state, self.reason = "failed", reason

    def revert(self, reason: str) -> None:
        """End the trial, so that traffic returns to the confirmed path."""
        self.running, self.state, self.reason = False, "reverted", reason

    def _conclude(self) -> None:
        if self.state != "pending" or not self.proof:
            return
        if not self.checked:
            self.reason = f"{self.proof}; service checks are running"
            return
        self.state, self.reason = "verified", self.proof
