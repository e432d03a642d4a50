"""Names the causes of a load spike, so that a repeat can be recognised."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.detect.verdict import Facts, LoadFacts

# The cause of a spike is forgotten when it has not been seen for this many seconds. 35 days covers monthly jobs.
RECURS_S: Final = 35 * 86_400.0


def causes(facts: Facts, *, include_all: bool = False) -> tuple[str, ...]:
    """Return the main cause of a load spike, or all contributing causes if `include_all` is true."""
    if not isinstance(facts, LoadFacts):
        return ()
    # "cpu" only means that no process was identified.
    kinds = [kind for kind in facts.kinds if kind not in ("process", "cpu")]
    processes = [f"process:{name}" for name in facts.takers]
    if include_all:
        return (*kinds, *processes)
    if kinds[:1] in (["steal"], ["memory"], ["blocked"], ["undervoltage"]):
        # These causes slow down all processes, so the busiest process is not to blame. Return the cause itself.
        return (kinds[0],)
    return tuple(processes[:1] or kinds[:1])


def spike_key(channel: str, node: str, cause: str) -> str:
    """Return the key of the occurrences of a spike that the channel was notified of."""
    return "|".join(("spike", node, cause, channel))
