"""Decides whether a machine fault caused another problem on the same node, using the checks' `explains` column."""

from __future__ import annotations

from vagus_controller.core.detect.machine.check import ETCD_MEMBER, NOT_READY
from vagus_controller.core.detect.machine.checks.hardware import HEAT
from vagus_controller.core.detect.machine.checks.memory import OUT_OF_MEMORY
from vagus_controller.core.detect.machine.fault import explains
from vagus_controller.core.incidents.scopes import Trouble


def can_cause(cause: Trouble, effect: Trouble) -> bool:
    """Return whether `cause` explains `effect`, which is a fault or the NotReady Node of the same machine."""
    if cause.fault is None or cause is effect:
        return False
    code, subject = (effect.state, effect.fault.subject) if effect.fault is not None else (NOT_READY, "")
    return explains(cause.fault.check, cause.fault.subject, code, subject, effect.started_at - cause.started_at)


def can_stop_etcd(trouble: Trouble) -> bool:
    return trouble.fault is not None and ETCD_MEMBER in trouble.fault.check.explains


def is_out_of_memory(trouble: Trouble) -> bool:
    return trouble.state == OUT_OF_MEMORY


def is_heat(trouble: Trouble) -> bool:
    return trouble.state in HEAT
