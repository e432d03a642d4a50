"""Recovers the text that the user wrote for a value that YAML converted.

For example, YAML reads 0123 as 83, 12:30 as 750, `no` as false and 1.10 as 1.1.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

import yaml

# Matches `key=value` in an INI inventory. The value may be quoted like a shell word.
_ASSIGNED: Final = re.compile(r"""([\w.-]+)\s*=\s*("[^"]*"|'[^']*'|[^\s"']+)""")


class Scalar(NamedTuple):
    key: str
    text: str
    value: Any


class Written:
    """An index of the unquoted values in `sources`: inventories, variable files and `-e` arguments."""

    def __init__(self, sources: Iterable[str] = ()) -> None:
        self._sources = sources
        self._scalars: list[Scalar] | None = None

    def texts(self, key: str, value: object) -> set[str]:
        """Return every spelling that was written for `key` and parses as `value`.

        The sources are parsed on first use, because most runs never call this method.
        """
        if self._scalars is None:
            self._scalars = [scalar for source in self._sources for scalar in _scalars(source)]
        same = [each for each in self._scalars if type(each.value) is type(value) and each.value == value]
        own = {each.text for each in same if each.key == key}
        if own or isinstance(value, bool):
            return own
        # A template may have copied the value from another key.
        return {each.text for each in same}


def _scalars(source: str) -> Iterator[Scalar]:
    try:
        tree = yaml.compose(source, Loader=yaml.SafeLoader)
    except yaml.YAMLError:
        tree = None
    if isinstance(tree, yaml.CollectionNode):
        yield from _in_yaml(tree, "")
        return
    for line in source.splitlines():
        if not line.lstrip().startswith(("#", ";")):
            for key, text in _ASSIGNED.findall(line):
                yield Scalar(key, text, _as_ini(text))


def _in_yaml(node: yaml.Node, key: str) -> Iterator[Scalar]:
    if isinstance(node, yaml.MappingNode):
        for name, inner in node.value:
            yield from _in_yaml(inner, name.value if isinstance(name, yaml.ScalarNode) else "")
    elif isinstance(node, yaml.SequenceNode):
        for inner in node.value:
            yield from _in_yaml(inner, key)
    elif node.style is None and node.tag.startswith("tag:yaml.org,2002:"):
        yield Scalar(key, node.value, as_yaml(node.value))


def as_yaml(text: str) -> Any:
    """Parse `text` as YAML, or return it unchanged if it is not valid YAML."""
    try:
        return yaml.safe_load(text)
    except (yaml.YAMLError, ValueError):
        return text


def _as_ini(text: str) -> Any:
    try:
        return ast.literal_eval(text)
    except (ValueError, SyntaxError):
        return text
