"""The steps of the guide for a new fleet, in the order in which they are shown."""

from __future__ import annotations

from typing import Final

from vagus_controller.models.guide import GuideStep

STEPS: Final = (
    GuideStep(
        code="nodes",
        title="Add a node",
        text="Add your nodes. vagus needs at least two to protect the traffic between them.",
        command="sudo vagusctl nodes add NAME",
        page="/",
    ),
    GuideStep(
        code="channel",
        title="Add a channel",
        text="Add a notification channel and send a test, so that you hear about incidents.",
        command="sudo vagusctl notify add ops && sudo vagusctl notify test ops",
        page="/settings",
    ),
    GuideStep(
        code="heartbeat",
        title="Set a heartbeat",
        text="Set a heartbeat, so that an outside monitor alerts you if the controller itself stops.",
        command="sudo vagusctl heartbeat set",
        page="/settings/heartbeat",
    ),
    GuideStep(
        code="drill",
        title="Run a drill",
        text="Run a drill. It moves traffic to the backup and back, which proves that failover works.",
        command="sudo vagusctl drill --fleet",
        page="/failover",
    ),
    GuideStep(
        code="survival",
        title="Would it survive?",
        text="See what would keep working if a network, a node or a site failed now.",
        command="sudo vagusctl survival",
        page="/survival",
    ),
)
