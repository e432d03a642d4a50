"""Tells a container that its owner has stopped from one that has died, where the runtime does not show it.

Docker keeps the error of a failed start, but no trace of an earlier `docker stop`. Podman 4 never says who has stopped
a container, and Podman 5.0 to 5.7 forget it at a reboot. So the agent remembers how it last saw each container.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from vagus_agent.workloads.query import RuntimeAnswer, RuntimeKey, WorkloadReading
from vagus_protocol.workloads import DOCKER, PODMAN, RuntimeCause, WorkloadState

# Takes the place of a boot ID once a container is known to have died.
_DIED: Final = "died"


class KnownContainer(Struct, frozen=True):
    """`ran_in` is the ID of the boot in which the container last ran, or "" if it was stopped after that."""

    name: str
    ran_in: str


# The containers that should run permanently, by runtime (such as "podman 1000") and ID.
SavedContainers = dict[str, dict[str, KnownContainer]]


class KnownContainers:
    def __init__(self, saved: SavedContainers, boot_id: str) -> None:
        self.saved = saved
        self._boot_id = boot_id

    def runtimes(self) -> set[RuntimeKey]:
        """Return the runtimes that have had containers. None of their processes may be left."""
        parts = (key.partition(" ") for key in self.saved)
        return {RuntimeKey(name, int(uid)) for name, _, uid in parts if name in (DOCKER, PODMAN) and uid.isdecimal()}

    def record_use(self, runtime: RuntimeKey) -> None:
        self.saved.setdefault(_key(runtime), {})

    def correct(self, runtime: RuntimeKey, answer: RuntimeAnswer) -> RuntimeAnswer:
        """Return the answer with its guesses corrected, and remember it."""
        if not answer.workloads:
            if not answer.cause:
                self.saved.pop(_key(runtime), None)
            return answer
        before = self.saved.get(_key(runtime), {})
        after = dict(before) if answer.cause else {}
        readings = []
        for reading in answer.workloads:
            known = before.get(reading.id)
            state = self._state(reading, known, runtime, answer, is_new=bool(before) and known is None)
            readings.append(replace(reading, state=state))
            if state is WorkloadState.UNREADABLE:
                after |= {reading.id: known} if known else {}
            elif reading.is_permanent:
                ran_in = {WorkloadState.STOPPED: "", WorkloadState.DEAD: _DIED}.get(state, self._boot_id)
                after[reading.id] = KnownContainer(reading.name, ran_in)
        self.saved[_key(runtime)] = after
        return replace(answer, workloads=tuple(readings))

    def _state(
        self,
        reading: WorkloadReading,
        known: KnownContainer | None,
        runtime: RuntimeKey,
        answer: RuntimeAnswer,
        *,
        is_new: bool,
    ) -> WorkloadState:
        if not reading.is_guess:
            return reading.state
        if known is not None and not known.ran_in:
            return WorkloadState.STOPPED
        # Docker starts its containers at boot, so one that stays down without an error was stopped.
        has_missed_boot = known is not None and known.ran_in != self._boot_id and runtime.name != DOCKER
        would_show_stop = answer.shows_stops and (known is not None or is_new)
        return WorkloadState.DEAD if has_missed_boot or would_show_stop else reading.state

    def without_session(self, runtime: RuntimeKey) -> RuntimeAnswer:
        """Return the answer for a user's Podman that has no process left, as after a logout."""
        known = self.saved.get(_key(runtime), {})
        lost = {key: replace(each, ran_in=_DIED) for key, each in known.items() if each.ran_in}
        if lost:
            self.saved[_key(runtime)] = known | lost
        readings = (WorkloadReading(each.name, WorkloadState.DEAD, id=key) for key, each in lost.items())
        return RuntimeAnswer(tuple(readings), RuntimeCause.STOPPED)


def _key(runtime: RuntimeKey) -> str:
    return f"{runtime.name} {runtime.uid}"
