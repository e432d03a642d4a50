"""Text for the liveness verdicts of nodes, and for the controller's verdict on its own connection."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.detect.certificates import text as certificates
from vagus_controller.core.detect.liveness.facts import (
    Cloned,
    Contact,
    ControllerContact,
    Duplicate,
    LivenessDetail,
    LivenessState,
    Overdue,
    PathObservation,
    Rebooted,
)
from vagus_controller.core.detect.verdict import ControllerFacts, Facts
from vagus_controller.core.fleet.line import LineIndicator
from vagus_controller.core.fleet.text import duplicates
from vagus_controller.models.labels import node_label, node_labels, site_label
from vagus_controller.models.phrases import join_and, join_limited, limit_lines, path_label
from vagus_protocol.durations import seconds

OWN_LINE: Final = "no other home reports, so vagus cannot rule out a fault of the controller's own internet connection"
OWN_CABLE: Final = "only the controller's machine reports, so vagus cannot rule out a fault of that machine's network"
_LOST_LINE: Final = "the controller lost its internet connection"
_LOST_CONTACT: Final = "the controller lost contact with the fleet"
_LINE_INDICATORS: Final = {
    LineIndicator.SERVERS: "the servers of the notification channels do not answer",
    LineIndicator.DNS: "DNS lookups fail",
    LineIndicator.TAILSCALE: "Tailscale cannot reach its coordination server",
}


def describe(state: LivenessState, detail: LivenessDetail) -> tuple[str, tuple[str, ...]]:
    """Return the reason and evidence for a node's liveness verdict."""
    match detail:
        case Duplicate(node, two_machines):
            return f"two agents report as {node}, {duplicates(two_machines)}: rename one of them", ()
        case Rebooted(away_s):
            causes = "a power loss, the watchdog or a kernel crash"
            return f"the machine rebooted unexpectedly, and was down for {seconds(away_s)}. Suspect {causes}", ()
        case Cloned(others):
            return (
                f"{', '.join(node_labels(others))} on another machine has the same /etc/machine-id, probably "
                "from a cloned SD "
                "card. On one of them, remove that file, run `sudo systemd-machine-id-setup`, and create new SSH "
                "host keys"
            ), ()
        case Overdue():
            views = [f"{node_label(peer.name)}: {'; '.join(map(_sighting, peer.paths))}" for peer in detail.witnesses]
            return _overdue(state, detail), limit_lines(views)
    if state is LivenessState.DOWN:
        return "its agent has shut down, and the machine answers no pings on any path", ()
    if state is LivenessState.UNKNOWN:
        return "its agent has shut down. No peer probes a frugal node, so the machine may be on or off", ()
    return "its agent was stopped" if state is LivenessState.OFFLINE else "reports on time", ()


def _overdue(state: LivenessState, overdue: Overdue) -> str:
    last = "it has not reported since the controller started" if overdue.is_known else "it has not reported yet"
    if overdue.silent_s is not None:
        last = f"its last report came {seconds(overdue.silent_s)} ago"
    lost = ". Its agent is disconnected from the MQTT broker" if overdue.lost_connection else ""
    match state, overdue.waiting:
        case _, "agent":
            return "its agent has just started"
        case _, "session":
            return "it has not reported since the controller connected to the broker"
        case _, "controller":
            return "the node may be fine, because it is the controller that has lost contact with the fleet"
        case LivenessState.CUT_OFF, _:
            return f"its peers still reach it, but {last}{lost}"
        case LivenessState.OFFLINE, _ if overdue.has_only_new_witnesses:
            return f"the machine answers pings, but its agent has stopped or cannot reach the broker; {last}"
        case LivenessState.OFFLINE, _:
            return f"the machine answers pings, but its agent has crashed, hangs or was removed; {last}"
        case LivenessState.DOWN, _ if overdue.answers_pings:
            return f"the machine answers pings again, but its agent has not started yet; {last}"
        case LivenessState.DOWN, _:
            return f"no peer reaches it on any path, and {last}{lost}"
        case LivenessState.UNKNOWN, _ if overdue.is_frugal:
            return f"{last}. No peer probes a frugal node, so the cause may be its power, its network or its agent"
        case LivenessState.UNKNOWN, _:
            peers = (
                "its peers disagree on whether it is reachable" if overdue.witnesses else "no reporting peer probes it"
            )
            return f"{last}, and {peers}{lost}"
    return (
        last if overdue.silent_s is None else f"{last}, although one is due every {seconds(overdue.interval_s)}{lost}"
    )


def _sighting(seen: PathObservation) -> str:
    answered = "" if seen.answered_s is None else f", answered {seconds(seen.answered_s)} ago"
    if seen.pinged_s is not None:
        return f"{path_label(seen.path)} answers pings, but no probes"
    return f"{path_label(seen.path)} {seen.state.value}{', not probed since' if seen.stale else answered}"


def shut_down(node: str) -> str:
    return f"the agent on {node_label(node)} stopped cleanly first, as it does in a shutdown or a reboot"


def unpinged(node: str, peers: list[str]) -> str:
    names = join_limited(node_labels(peers))
    return f"vagus cannot tell whether traffic gets through, because {names} cannot ping {node_label(node)}"


def describe_observer(observer: ControllerContact) -> tuple[str, tuple[str, ...]]:
    """Return the reason and evidence for the controller's verdict on its own contact with the fleet."""
    cause = certificates.with_remedy(observer.expired) if observer.expired is not None else observer.session
    match observer.contact:
        case Contact.NEVER_CONNECTED:
            reason = "not connected to a broker yet" + (f": {cause}" if cause else "")
        case Contact.DISCONNECTED:
            reason = f"not connected to the broker for {seconds(observer.lasted_s)}" + (f": {cause}" if cause else "")
        case Contact.SETTLING:
            reason = f"waiting for the nodes' reports for {seconds(observer.lasted_s)}" + (
                f": {cause}" if cause else ""
            )
        case Contact.OFFLINE | Contact.NO_LINE | Contact.RECONNECTING:
            reason = observer_brief(observer)
        case Contact.MASS_SILENCE:
            cause = cause or _likely_cause(observer)
            reason = f"{len(observer.silent)} of {observer.total} nodes stopped reporting at once: {cause}"
        case Contact.CONNECTED:
            reason = "connected to the broker and receiving reports"
    return reason, limit_lines([f"{node_label(name)} is not reporting" for name in observer.silent])


def _likely_cause(observer: ControllerContact) -> str:
    if observer.are_reached:
        return "their peers still reach them, so they probably cannot connect to the MQTT broker"
    if observer.is_online:
        return "the controller's machine is online, so either they are down or they cannot connect to the MQTT broker"
    return "vagus cannot tell whether they have failed, or the network of the controller's machine"


def title(observer: ControllerContact) -> str:
    match observer.contact:
        case Contact.MASS_SILENCE if observer.home:
            return f"the controller lost contact with {join_limited(node_labels(observer.silent))}"
        case Contact.NO_LINE if observer.home:
            return f"{site_label(observer.home)} lost its internet connection"
        case Contact.OFFLINE if observer.has_lost_lan:
            return f"the controller{f' on {node_label(observer.host)}' if observer.host else ''} lost its local network"
        case Contact.OFFLINE | Contact.NO_LINE:
            return _LOST_LINE
        case Contact.DISCONNECTED:
            return "the controller lost its MQTT broker"
    return _LOST_CONTACT


def contact_title(state: str, facts: Facts) -> str:
    """A trouble has no facts after a restart. If its state is "connected", only the line is down."""
    if isinstance(facts, ControllerFacts):
        return facts.title
    return _LOST_LINE if state == "connected" else _LOST_CONTACT


def contact_recovery(state: str) -> str:
    return (
        "the internet connection is back" if state == "connected" else "the controller has contact with the fleet again"
    )


def observer_brief(observer: ControllerContact) -> str:
    if observer.expired is not None:
        return certificates.brief(observer.expired)
    silent = join_limited(node_labels(observer.silent))
    match observer.contact:
        case Contact.OFFLINE if observer.has_lost_lan:
            return f"it reaches neither the internet nor {silent}, which may be fine"
        case Contact.OFFLINE:
            return f"it cannot reach the internet, and the state of {silent} is unknown"
        case Contact.RECONNECTING:
            return f"waiting for {silent}"
        case Contact.NO_LINE:
            return join_and([_LINE_INDICATORS[each] for each in observer.indicators])
        case Contact.MASS_SILENCE:
            return f"{silent} stopped reporting at once: {_likely_cause(observer)}"
    return f"the last error was: {observer.session}" if observer.contact is Contact.DISCONNECTED else ""


def observer_remedy(observer: ControllerContact) -> str:
    """Return what to check, the likelier cause first, or "" if the controller is not connected to its broker."""
    if observer.expired is not None:
        return certificates.remedy(observer.expired)
    if observer.has_lost_lan:
        machine = node_label(observer.host) or "the controller's machine"
        return f"check the switch, the router, and the network cable of {machine}"
    if observer.contact is Contact.OFFLINE:
        return "check the router and the internet connection of the controller's machine"
    if observer.contact is Contact.NO_LINE:
        return "check the router, and whether your provider reports an outage"
    if observer.contact is not Contact.MASS_SILENCE:
        return ""
    network = "network" if observer.home else "internet connection"
    nodes = f"the power and {network} of {join_limited(node_labels(observer.silent))}"
    if observer.are_reached:
        return "check that the nodes can connect to the MQTT broker's port. The broker's log may show why they cannot"
    if observer.is_online:
        return f"check {nodes}, and then that the nodes can connect to the MQTT broker's port"
    return f"check the network of the controller's machine, and then {nodes}"


def same_board(node: str, successor: str) -> tuple[str, str]:
    """Return the brief and the remedy for a silent node whose board reports as `successor`."""
    return (
        f"the node {node_label(successor)} is probably the same board as {node_label(node)}, with a new card",
        f"if {node_label(successor)} has replaced {node_label(node)}, confirm that on the node's page, or run "
        f"`sudo vagusctl nodes replace {node} {successor}`. This carries over the label, site and rules",
    )
