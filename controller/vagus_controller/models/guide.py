"""The response types of GET /api/v1/guide."""

from __future__ import annotations

from typing import Literal

from vagus_controller.models.records import View

StepCode = Literal["nodes", "channel", "heartbeat", "drill", "survival"]


class GuideStep(View, frozen=True, kw_only=True):
    """One step of setting up a new fleet.

    `text` says what to do and why. The step can be done with the shell command `command`, or on the web page at the
    path `page`.
    """

    code: StepCode
    title: str
    text: str
    command: str
    page: str
    done: bool = False


class GuideView(View, frozen=True, kw_only=True):
    """The guide for a new fleet. `next` is the first step that is not done.

    `active` is false, and `next` is None, if the guide is finished or hidden, or if this controller is on standby.
    """

    active: bool
    steps: tuple[GuideStep, ...]
    next: GuideStep | None
