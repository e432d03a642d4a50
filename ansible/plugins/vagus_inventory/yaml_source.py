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
_INI_ASSIGNMENT: Final = re.compile(r"""([\w.-]+)\s*=\s*("[^"]*"|'[^']*'|[^\s"']+)""")


class Scalar(NamedTuple):
    key: str
    text: str
    value: Any


class SourceIndex:
    """An index of the unquoted values in `sources`: inventories, variable files and `-e` arguments."""

    def __init__(self, sources: Iterable[str] = ()) -> None:
        self._sources = sources
        self._scalars: list[Scalar] | None = None

    def spellings(self, key: str, value: object) -> set[str]:
        """Return the texts that the user may have written for the parsed `value` of `key`, such as "0123" for 83.

        The sources are parsed on first use, because most runs never call this method.
        """
        if self._scalars is None:
            self._scalars = [scalar for source in self._sources for scalar in _iter_scalars(source)]
        matches = [match for match in self._scalars if type(match.value) is type(value) and match.value == value]
        for_key = {match.text for match in matches if match.key == key}
        if for_key or isinstance(value, bool):
            return for_key
        # No source assigns this value to `key` directly. A template may have copied the value from another key, so
        # return the matching texts of all keys.
        return {match.text for match in matches}


def _iter_scalars(source: str) -> Iterator[Scalar]:
    try:
        tree = yaml.compose(source, Loader=yaml.SafeLoader)
    except yaml.YAMLError:
        tree = None
    if isinstance(tree, yaml.CollectionNode):
        yield from _iter_yaml_scalars(tree, "")
        return
    for line in source.splitlines():
        if not line.lstrip().startswith(("#", ";")):
            for key, text in _INI_ASSIGNMENT.findall(line):
                yield Scalar(key, text, _parse_ini_value(text))


def _iter_yaml_scalars(node: yaml.Node, key: str) -> Iterator[Scalar]:
    if isinstance(node, yaml.MappingNode):
        for name, inner in node.value:
            yield from _iter_yaml_scalars(inner, name.value if isinstance(name, yaml.ScalarNode) else "")
    elif isinstance(node, yaml.SequenceNode):
        for inner in node.value:
            yield from _iter_yaml_scalars(inner, key)
    elif node.style is None and node.tag.startswith("tag:yaml.org,2002:"):
        yield Scalar(key, node.value, parse_yaml(node.value))


def parse_yaml(text: str) -> Any:
    """Parse `text` as YAML, or return it unchanged if it is not valid YAML."""
    try:
        return yaml.safe_load(text)
    except (yaml.YAMLError, ValueError):
        return text


def _parse_ini_value(text: str) -> Any:
    try:
        return ast.literal_eval(text)
    except (ValueError, SyntaxError):
        return text
