"""Fills in the templates of a row's title and recovery."""

from __future__ import annotations

import re

from vagus_faults.check_names import CHECK_PREFIX, named
from vagus_faults.specs.kubernetes_services import SERVICE_PREFIX
from vagus_protocol import workloads
from vagus_protocol.labels import node_label
from vagus_protocol.phrases import printable


def fill(template: str, node: str, subject: str) -> str:
    if subject.startswith(CHECK_PREFIX):
        # A subject in brackets stands for all checks of that node.
        name = named(subject).removeprefix(CHECK_PREFIX)
        name = node_label(name[1:-1]) if re.fullmatch(r"\([^ ()]+\)", name) else name
        return template.format(node=node_label(node), subject=printable(name))
    name = subject
    if subject.startswith(SERVICE_PREFIX):
        name = f"the Kubernetes Service {subject.removeprefix(SERVICE_PREFIX)}"
    return template.format(node=node_label(node), subject=printable(workloads.label(name)) or "(unknown)")
