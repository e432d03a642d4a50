"""Names sites, pairs and nodes in text for people."""

from __future__ import annotations

from typing import Final

from vagus_faults.check_names import CHECK_PREFIX, named
from vagus_protocol.labels import node_label as node_label
from vagus_protocol.labels import node_labels as node_labels
from vagus_protocol.labels import split_sentences as split_sentences
from vagus_protocol.labels import use_labels as use_labels
from vagus_protocol.path_names import path_name

# A home without a site name is called this, followed by the name of one of its nodes.
UNNAMED_HOME: Final = "home of "


def site_label(site: str) -> str:
    """Return "site tokyo", or "the home of pi1" for a home without a site name."""
    node = site.removeprefix(UNNAMED_HOME)
    return f"site {site}" if node == site else f"the {UNNAMED_HOME}{node_label(node)}"


def target_name(scope: str, target: str) -> str:
    """Return a check's present name in place of "check:ID", and any other target unchanged."""
    return named(target).removeprefix(CHECK_PREFIX) if scope == "check" else target


def place_label(scope: str, target: str) -> str:
    """Return the label of `target` if it is a node. A site may have the same name as a node."""
    return node_label(target) if scope == "node" else target_name(scope, target)


def scope_label(scope: str, target: str) -> str:
    """Return "the fleet", "site tokyo" or "node Front door"."""
    return "the fleet" if scope == "fleet" else f"{scope} {place_label(scope, target)}"


def subject_label(subject: str) -> str:
    """Return the words for a subject such as "a", "a--b" or "a--b/path"."""
    pair, _, path = subject.partition("/")
    return " ↔ ".join(node_labels(pair.split("--"))) + (path and f" over {path_name(path)}")
