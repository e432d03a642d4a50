"""The faults of the owner's service checks, whether they come from the controller or from agent.toml."""

from __future__ import annotations

import math
import shlex
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from vagus_faults.check_names import CHECK_PREFIX, check_name
from vagus_faults.check_results import (
    EXPIRING_CERTIFICATE,
    FAILING_CHECK,
    NO_ANSWER,
    UNKNOWN_JOB,
    CheckNote,
    FailingCheck,
)
from vagus_faults.observation import Observation
from vagus_faults.spec import AT_ONCE, FaultSpec, Timing
from vagus_faults.specs.kubernetes_services import hold_for_service
from vagus_protocol import health
from vagus_protocol.labels import node_label
from vagus_protocol.messages import CheckFailure
from vagus_protocol.phrases import count, join_and, join_limited, join_names

# No check can have this name.
ALL_CHECKS: Final = f"{CHECK_PREFIX}(all)"
_BLIND_SPOT: Final = "blind-spot"
_DAY_S: Final = 86_400.0
_MAX_LISTED: Final = 20
# Servers renew a short-lived certificate when a third of its lifetime is left. The warning comes only after that.
_LIFETIME_LEFT: Final = 0.25

_REMEDIES: Final[dict[str, str]] = {
    UNKNOWN_JOB: "run the check's line on the job's machine, and make sure that the controller is up when the job runs",
    CheckFailure.NO_ADDRESS: "check the name in the check's target, and the DNS server",
    CheckFailure.STATUS: "read the service's log, and that of any proxy in front of it",
    CheckFailure.CLOSED: "read the service's log. A proxy, such as Docker's, does this while its service is down",
    CheckFailure.NO_TEXT: "open the page in a browser. If the service works, change the check's text",
    CheckFailure.NO_RECORD: "read the name server's log, and check the servers that it forwards to",
    CheckFailure.NOT_HTTP: "check the URL's port, and whether the service needs https://",
    CheckFailure.NOT_TLS: "check the URL's port, and whether the service needs http://",
    CheckFailure.UNTRUSTED_CERTIFICATE: (
        "give the service a valid certificate, or change the check so that it accepts this certificate"
    ),
    CheckFailure.EXPIRED_CERTIFICATE: "renew the service's certificate",
    CheckFailure.BAD_REDIRECT: "fix the service's redirect, or check the final URL instead",
    CheckFailure.LINK_LOCAL: "give the check a target that does not lead to a link-local address",
    CheckFailure.INVALID: "correct the check, or remove it",
}


class ExpiringHttpsCertificate(NamedTuple):
    name: str
    order: str
    target: str
    days_left: int
    note: CheckNote = CheckNote()


class UnrunChecks(NamedTuple):
    """`is_accepted` is the node's `Presence.accepts_checks`."""

    names: tuple[str, ...]
    is_accepted: bool | None


class UnwatchedChecks(NamedTuple):
    """The checks whose usual `node` is gone or silent, and that no other node can run."""

    node: str
    names: tuple[str, ...]


def _failing(seen: Observation) -> Iterator[tuple[str, FailingCheck]]:
    """Report one fault for each service, even if several nodes check it."""
    return ((CHECK_PREFIX + check.name, check) for check in seen.fleet.checks.failing(seen.node, seen.now))


def _may_still_fail(seen: Observation, subject: str) -> bool:
    check = seen.faults.get((FAILING_CHECK, subject))
    return isinstance(check, FailingCheck) and seen.fleet.checks.may_fail(check, seen.around.checks, seen.now)


def _is_failing_check_gone(seen: Observation, subject: str) -> bool:
    check = seen.faults.get((FAILING_CHECK, subject))
    return isinstance(check, FailingCheck) and seen.fleet.checks.is_gone(
        check.source, check.name, check.order, check.target, seen.around.checks
    )


def _title(check: FailingCheck) -> str:
    name, note = check_name(check.name), check.note
    if check.failure == CheckFailure.CHANGED_CERTIFICATE:
        return f"the certificate of {join_names(note.together or (name,))} has changed"
    if check.failure == UNKNOWN_JOB:
        return f"vagus cannot see whether {name} is running"
    if note.passes_second:
        return f"{join_names(note.together or (name,))} cannot be reached from {node_label(check.source)}"
    return f"{join_names(note.together)} are down" if note.together else ""


def _detail(check: FailingCheck) -> str:
    if not check.source:
        return check.reason
    note = check.note
    sentences = [f"{node_label(check.source)} reports: {check.reason.rstrip('.') or 'no answer'}"]
    if note.second:
        sentences.append(f"It {'works' if note.passes_second else 'also fails'} from {node_label(note.second)}")
    if note.together and note.address:
        who = "Both checks" if len(note.together) == 2 else f"These {len(note.together)} checks all"
        sentences.append(f"{who} lead to {note.address}")
    if join_names(note.together) != join_and(note.together):
        # The title has no room for all of them.
        sentences.append(f"They are {join_limited(note.together, _MAX_LISTED)}")
    return ". ".join(sentences)


def _remedy(check: FailingCheck) -> str:
    if check.failure == CheckFailure.CHANGED_CERTIFICATE:
        name = shlex.quote(check_name(check.name))
        return (
            "make sure that no other device has taken this address. If the device has a new certificate, accept it "
            f"with `sudo vagusctl checks change {name} --self-signed`"
        ) + (", and do the same for each other check" if check.note.together else "")
    if check.note.passes_second:
        return f"check the network and the firewall between {node_label(check.source)} and the service"
    if check.note.together and check.failure in NO_ANSWER and not check.host:
        return "check that the device is on and connected"
    if check.failure in _REMEDIES:
        return _REMEDIES[check.failure]
    if not check.source:
        return "read the job's log, and run it again. Its next successful push ends this alert"
    if not check.host and check.failure == CheckFailure.REFUSED:
        return "start the service, and read its log. Its device answers, but nothing listens on this port"
    if not check.host:
        return "check that the device is on and connected, and that the service runs"
    return f"on {node_label(check.host)}, run `sudo ss -ltnp` to see whether the service listens, and check its log"


def _expiring(seen: Observation) -> Iterator[tuple[str, ExpiringHttpsCertificate]]:
    for each, left_s, note in seen.fleet.checks.certificates(seen.node, seen.now):
        if left_s < min(health.CERTIFICATE_NOTICE_S, _LIFETIME_LEFT * (each.certificate_lifetime_s or math.inf)):
            days_left, note = max(math.ceil(left_s / _DAY_S), 0), CheckNote(same_certificate=note.same_certificate)
            yield (
                CHECK_PREFIX + each.name,
                ExpiringHttpsCertificate(each.name, each.order, each.target, days_left, note),
            )


def _certificate_title(certificate: ExpiringHttpsCertificate) -> str:
    names = certificate.note.same_certificate
    return f"the certificate of {join_names(names)} needs renewal" if names else ""


def _is_certificate_unseen(seen: Observation, subject: str) -> bool:
    found = seen.fleet.checks.certificates(seen.node, seen.now)
    return not any(CHECK_PREFIX + each.result.name == subject for each in found)


def _is_certificate_check_gone(seen: Observation, subject: str) -> bool:
    check = seen.faults.get((EXPIRING_CERTIFICATE, subject))
    return isinstance(check, ExpiringHttpsCertificate) and seen.fleet.checks.is_gone(
        seen.node, check.name, check.order, check.target, seen.around.checks
    )


def _unrun(seen: Observation) -> Iterator[tuple[str, UnrunChecks]]:
    if ordered := seen.around.checks.ordered(seen.node):
        running = {each.name for each in seen.fleet.checks.results(seen.node) if each.order}
        if names := tuple(check_name(name) for name in ordered if name not in running):
            yield ALL_CHECKS, UnrunChecks(names, seen.around.checks.is_accepted)


def _unwatched(seen: Observation) -> Iterator[tuple[str, UnwatchedChecks]]:
    """The checks' own node cannot report this, so one of the other nodes holds the fault."""
    for node, names in seen.around.checks.unwatched.items():
        subject = f"{CHECK_PREFIX}({node})"
        if node != seen.node and seen.fleet.checks.claims(seen.node, _BLIND_SPOT, subject, seen.now):
            yield subject, UnwatchedChecks(node, names)


def _explain_unrun(checks: UnrunChecks) -> str:
    causes = {None: "its agent is too old", False: "it refuses checks", True: "it reports no result"}
    return f"{causes[checks.is_accepted]}, so nobody watches {join_names(checks.names)}"


def _unrun_remedy(checks: UnrunChecks) -> str:
    remedies = {
        None: "upgrade its agent",
        False: "set accept_checks = true in its agent.toml",
        True: "look for the reason in the list of checks, and in its log",
    }
    return f"move the checks to another node, or {remedies[checks.is_accepted]}"


SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    FaultSpec(
        code=FAILING_CHECK,
        find=_failing,
        facts=FailingCheck,
        is_hidden=_may_still_fail,
        is_removed=_is_failing_check_gone,
        shorter_hold=hold_for_service,
        earlier_s=lambda seen, _, check: seen.fleet.checks.failing_s(check, seen.now),
        comes_in_groups=True,
        is_critical=lambda check: check.note.is_critical,
        title="{subject} is down",
        recovery="{subject} is up again",
        exact_title=_title,
        detail=_detail,
        remedy=_remedy,
        is_remedy_local=False,
    ),
    FaultSpec(
        code=EXPIRING_CERTIFICATE,
        find=_expiring,
        facts=ExpiringHttpsCertificate,
        is_hidden=_is_certificate_unseen,
        is_removed=_is_certificate_check_gone,
        timing=AT_ONCE,
        title="the certificate of {subject} needs renewal",
        recovery="the certificate of {subject} has been renewed",
        exact_title=_certificate_title,
        detail=lambda certificate: (
            f"it expires within {count(certificate.days_left, 'day')}" if certificate.days_left else "it has expired"
        ),
        impact="browsers and other clients refuse an expired certificate",
        remedy=lambda _: "renew the service's certificate",
        is_remedy_local=False,
        can_be_harmless=True,
    ),
    FaultSpec(
        code=_BLIND_SPOT,
        find=_unrun,
        facts=UnrunChecks,
        is_hidden=lambda seen, _: seen.around.checks.orders is None,
        is_removed=lambda seen, _: seen.around.checks.ordered(seen.node) == {},
        # A frugal node may need minutes for its next report.
        timing=Timing(hold_s=300.0),
        title="{node} does not run its checks",
        recovery="{node} runs its checks again",
        detail=_explain_unrun,
        remedy=_unrun_remedy,
        is_remedy_local=False,
        has_reminders=False,
    ),
    FaultSpec(
        code=_BLIND_SPOT,
        find=_unwatched,
        facts=UnwatchedChecks,
        is_hidden=lambda seen, _: seen.around.checks.orders is None,
        # A reboot takes less.
        timing=Timing(hold_s=300.0),
        title="nobody runs the checks of {subject}",
        recovery="no check of {subject} is left without a node",
        detail=lambda checks: f"vagus cannot see the state of {join_names(checks.names)}",
        remedy=lambda _: "give each check a node that can reach its target, or remove it",
        is_remedy_local=False,
        has_reminders=False,
    ),
)
