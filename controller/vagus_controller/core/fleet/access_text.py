"""Text for the problems with the access rules on the nodes' backups."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from vagus_controller.core.fleet.access import AccessProblem
from vagus_controller.models.labels import node_label, node_labels
from vagus_protocol.messages import Access, AccessState
from vagus_protocol.phrases import count, join_names

# The reason why a backup carries no connections, for use after "because".
LOCKED_OUT: Final = "Tailscale has locked one of the two nodes out"


class AccessText(NamedTuple):
    """`cause` and `detail` have no final full stop. `label` describes an affected node in a few words."""

    cause: str
    detail: str
    advice: str
    label: str

    @property
    def paragraph(self) -> str:
        return f"{self.cause}. {self.detail}. {self.advice}"


def describe(problem: AccessProblem, reports: Mapping[str, Access]) -> AccessText:
    """Describe a problem that all nodes in `reports` have. Details come from the first node."""
    nodes, (first, access) = join_names(node_labels(reports)), next(iter(reports.items()))
    first = node_label(first)
    doctor = f"Run `sudo vagus-agent doctor` on {first} for the fix."
    match problem:
        case AccessProblem.FAILED:
            effect = "The backup is off there" if access.state == AccessState.FAILED else "Old rules may still apply"
            cause = f"The kernel of {nodes} refused the access rules ({access.kernel_error})"
            return AccessText(cause, effect, doctor, "Access rules failed")
        case AccessProblem.NO_RULES:
            return AccessText(
                f"Tailscale has not given {nodes} any access rules yet",
                "The backup admits only vagus' own ports there, so connections cannot fail over",
                f"The agent cannot read them: {access.read_error}. {doctor}"
                if access.read_error
                else f"Check that `tailscale status` shows {first} as logged in.",
                "No access rules",
            )
        case AccessProblem.UNREADABLE:
            return AccessText(
                f"vagus cannot read the tailnet's access rules on {nodes}",
                f"It misses any change to them, because {access.read_error}",
                doctor,
                "Access rules unreadable",
            )
        case AccessProblem.NOT_ENFORCED:
            where = first if len(reports) == 1 else "each of these nodes"
            return AccessText(
                f"The backup bypasses the tailnet's access rules on {nodes}",
                "Other nodes can reach ports there that Tailscale closes",
                f"Run `sudo vagus-agent enforce-access` on {where}. With Ansible, set `vagus_enforce_access: true`.",
                "Open backup",
            )
        case AccessProblem.UNKNOWN_RULES:
            return AccessText(
                f"vagus does not understand {count(access.unknown_rules, 'access rule')} from Tailscale on {nodes}",
                "The backup drops traffic that depends on such a rule",
                "Upgrade vagus.",
                "Unknown access rules",
            )
        case AccessProblem.UNMANAGED:
            paths = join_names(sorted({path for each in reports.values() for path in each.unmanaged_paths}))
            return AccessText(
                f"The tailnet's access rules do not apply to path {paths} on {nodes}",
                "vagus does not manage that network, so only its own rules and the nodes' firewalls apply",
                "Close the same ports there.",
                "Unfiltered backup",
            )


def closed(nodes: Sequence[str]) -> str:
    """Return the reason why a backup would carry no connections, for use after "because"."""
    return f"Tailscale has not given {join_names(node_labels(nodes))} any access rules yet"
