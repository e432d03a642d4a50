"""Tracks a trial: a move of traffic to another path that the controller has ordered but has not confirmed yet.

The agent first changes the kernel's routes. It then tests the new path with real packets and runs the service checks.
The result changes the trial's state from "pending" to "verified" or "failed". When the controller confirms the move,
the agent forgets the trial.

If no confirmation arrives within `within_s` seconds, the agent either moves the traffic back ("reverted") or keeps the
move as a reflex (a move that the agent makes by itself).
"""

from __future__ import annotations

from dataclasses import dataclass

from vagus_agent.links.assigned.state import SavedTrial, TrialState
from vagus_protocol.messages import Verification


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
    # These three fields track the verification of the move. `started` is True once the tests have begun. `proof`
    # describes the successful packet test. `checked` is True once the service checks have run.
    started: bool = False
    proof: str = ""
    checked: bool = False
    # For how many seconds the move interrupted traffic. This is measured only in a drill (a rehearsed failover).
    gap_s: float | None = None

    @classmethod
    def from_saved(cls, saved: SavedTrial, now: float) -> Trial:
        """Restore an unconfirmed move after the agent has restarted.

        If the agent was still waiting for the confirmation, the wait and the tests of the new path start over.
        """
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
        """Record that the kernel uses the new path, and that the tests of that path have started."""
        self.started = True
        self.reason = "testing the kernel's route"

    def record_proof(self, proof: str) -> None:
        self.proof = proof
        self._conclude()

    def record_checks(self, failed_checks: tuple[str, ...]) -> None:
        """Record that the service checks have run.

        `failed_checks` lists the checks that passed before the move but fail now.
        """
        self.checked, self.failed_checks = True, failed_checks
        self._conclude()

    def fail(self, reason: str) -> None:
        self.state, self.reason = "failed", reason

    def revert(self, reason: str) -> None:
        """Give up the move, so that traffic returns to the last path that the controller confirmed."""
        self.running, self.state, self.reason = False, "reverted", reason

    def _conclude(self) -> None:
        if self.state != "pending" or not self.proof:
            return
        if not self.checked:
            self.reason = f"{self.proof}; service checks are running"
            return
        self.state, self.reason = "verified", self.proof
