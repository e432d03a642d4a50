"""The table of the special kinds of verdict: those that are not about liveness, links, load, etcd or a machine."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from vagus_controller.core.detect.kubernetes.facts import DifferenceKind
from vagus_controller.models.views import FaultKind


class SpecialKind(NamedTuple):
    """How problems of one kind are grouped, explained and worded. In a text, "{}" stands for the nodes.

    The verdict has the severity, the title (`facts.brief`) and the advice, because they depend on its state.
    """

    # The target of the cause that all nodes share, or None if each node has its own incident, as for a machine fault.
    target: str | None
    recovery: str
    # The kind of the fault in the API, and whether the page adds the verdict's reason to the title.
    shown_as: FaultKind = "incident"
    shows_reason: bool = False
    # The title of a shared cause while the verdict's facts are missing, after a restart.
    title: str = "{target}: {state}"
    # What a list of recoveries calls the problem, and the ending of a problem that no longer applies.
    noun: str = "{}"
    removal: str = ""
    # The effect of each state. "" matches any state.
    effects: Mapping[str, str] = {}
    # False for a problem that the controller finds without any node's report.
    is_of_node: bool = True
    # Whether each controller has the problem for itself, and so reports it at once, even as a standby.
    is_local: bool = False
    # Whether the node's reboot or lost connection explains the problem.
    needs_network: bool = False
    # Whether traffic between the node and its peers is lost. A peer's reboot then explains the problem too.
    loses_traffic: bool = False
    # The findings of the Kubernetes detector that are problems of this kind.
    differences: tuple[DifferenceKind, ...] = ()

    @property
    def is_titled_by_brief(self) -> bool:
        return self.is_of_node or bool(self.target)


_NO_NODE: Final = "{} is no longer a Kubernetes Node"
# Causes come before their consequences. The names and the targets are stored, and appear in the API.
SPECIAL_KINDS: Final = {
    "store": SpecialKind("", "the controller saves its history again", is_of_node=False, is_local=True),
    "certificate": SpecialKind(
        "certificates",
        "certificates are valid",
        shown_as="certificate",
        title="a certificate is {state}",
        effects={"": "no new connection can be made with an expired certificate"},
        is_of_node=False,
    ),
    "kubelet": SpecialKind(
        None,
        "the Kubernetes Node {} is Ready again",
        shown_as="cluster",
        noun="the Kubernetes Node {}",
        removal=_NO_NODE,
        effects={"": "Kubernetes starts no pods on {}, and may evict the running ones"},
        needs_network=True,
        differences=(DifferenceKind.NOT_READY,),
    ),
    "pods": SpecialKind(
        "pods",
        "the pod network works again",
        shown_as="cluster",
        noun="the pod network of {}",
        removal="{} or a peer that it could not reach is no longer a Kubernetes Node",
        effects={"": "pods on {} cannot reach the pods of some other nodes"},
        needs_network=True,
        loses_traffic=True,
        differences=(DifferenceKind.PODS_UNREACHABLE, DifferenceKind.MISSING_ROUTE),
    ),
    "cluster": SpecialKind(
        "kubernetes",
        "the routes and addresses of Kubernetes are correct again",
        shown_as="cluster",
        noun="the Kubernetes routes and addresses of {}",
        removal=_NO_NODE,
        effects={
            "stale-route": "packets from {} to that pod network go nowhere",
            "": "Kubernetes would lose {} if Tailscale failed",
        },
        differences=(DifferenceKind.STALE_ROUTE, DifferenceKind.UNPROTECTED),
    ),
    "drift": SpecialKind(
        "routes",
        "the routes are correct again",
        shown_as="drift",
        noun="the routes of {}",
        effects={"": "traffic of {} may not take the path that vagus chose"},
    ),
    "access": SpecialKind(
        "access",
        "the backup follows the tailnet's access rules",
        shown_as="machine",
        shows_reason=True,
        noun="the access rules on {}",
        removal="vagus no longer applies the tailnet's access rules on {}",
        effects={"": "the backup of {} may admit or block other connections than Tailscale does"},
    ),
}
_ORDINARY: Final = SpecialKind(None, "", is_of_node=False)
# The kinds that `conditions.py` creates about a node. Their `brief` is a whole clause that names the node.
NODE_CONDITIONS: Final = tuple(kind for kind, row in SPECIAL_KINDS.items() if row.is_of_node)
# The kinds that the controller is sure of even without contact with the fleet.
CONTROLLER_KINDS: Final = ("controller", *(kind for kind in SPECIAL_KINDS if kind not in NODE_CONDITIONS))
# The kinds that are out of date once their node stops reporting.
SELF_REPORTED: Final = ("load", "machine", *NODE_CONDITIONS)
# The kinds that count as a fault of one machine.
MACHINE_KINDS: Final = ("machine", *(kind for kind, row in SPECIAL_KINDS.items() if row.target is None))
# Every kind of verdict, with causes before their consequences. "stuck" is for a pair that has a problem with a move.
KIND_ORDER: Final = (*CONTROLLER_KINDS, "liveness", "machine", "link", "load", "stuck", "quorum", *NODE_CONDITIONS)


def row_of(kind: str) -> SpecialKind:
    """Return the kind's row. An ordinary kind has none of the special properties."""
    return SPECIAL_KINDS.get(kind, _ORDINARY)
