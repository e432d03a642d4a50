"""Text about maintenance windows and quiet hours."""

from __future__ import annotations

from vagus_controller.config import HealthRule, Threshold, Window
from vagus_controller.models.hours import with_zone
from vagus_controller.models.labels import scope_label
from vagus_protocol.messages import Mute


def covered(setting: Window | Threshold | HealthRule | Mute) -> str:
    return scope_label(setting.scope, setting.target)


def maintenance(window: Window) -> str:
    note = f" ({window.reason})" if window.reason else ""
    return f"{covered(window)} is in the maintenance window {with_zone(window.at)}{note}"


def quiet_hours(window: Window | None) -> str:
    return "" if window is None else f"quiet hours, {with_zone(window.at)}"
