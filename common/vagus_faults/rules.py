"""Applies the owner's `[[health]]` rules to the faults of one node."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from fnmatch import fnmatchcase

from vagus_faults.check_names import named
from vagus_protocol.health import is_harmless_unit
from vagus_protocol.units import default_unit


class NodeRules:
    """The names that are `ignored` and `required` on a node. For each name, the narrowest scope wins."""

    def __init__(self, rules: Iterable[tuple[int, str, str]] = ()) -> None:
        """Each rule is the narrowness of its scope, its name and its action."""
        own = sorted(rules, key=lambda rule: rule[0])
        actions = {name: action for _, name, action in own}
        self._narrowness = {name: narrowness for narrowness, name, _ in own}
        self.ignored = tuple(name for name, action in actions.items() if action == "ignore")
        self.required = tuple(name for name, action in actions.items() if action == "require")
        self._jobs = {default_unit(name) for name in self.required if name.endswith(".timer")}

    def is_harmless(self, subject: str) -> bool:
        """Return whether `subject` is a unit whose failure is no fault, even without a rule."""
        return is_harmless_unit(subject) and subject not in self.required and subject not in self._jobs

    def ignores(self, subject: str, variants: Collection[str] = ()) -> bool:
        return self.is_harmless(subject) or bool(self.rule_for(subject, variants))

    def rule_for(self, subject: str, variants: Collection[str] = ()) -> str:
        """Return the name of a rule that ignores all faults of `subject`, or one of these `variants`, or else ""."""
        return next((name for name in self.ignored if self._covers(name, named(subject), variants)), "")

    def _covers(self, name: str, subject: str, variants: Collection[str]) -> bool:
        variant, _, pattern = name.partition(":")
        if variant not in variants:
            is_named = name == subject if subject in self._jobs else _matches(subject, name)
            return is_named and subject not in self.required
        if subject in self.required:
            return pattern == subject and self._narrowness[name] >= self._narrowness[subject]
        # The page copies a subject into the rule, so a mount such as "/media/disk[1]" must match only itself.
        return _matches(subject, pattern.replace("[", "[[]").replace("?", "[?]"))


def _matches(name: str, pattern: str) -> bool:
    # A shell completes a mount point with a final slash.
    return name.rstrip("/") == pattern.rstrip("/") or fnmatchcase(name, pattern)
