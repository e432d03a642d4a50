"""Reads the roles' variables from argument_specs.yml, the single source of their types, defaults and descriptions."""

from __future__ import annotations

import copy
import difflib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

import yaml

import vagus_agent.config
import vagus_controller.config
from vagus_inventory.coercion import ErrorSink, coerce
from vagus_inventory.yaml_source import SourceIndex

ANSIBLE: Final = Path(__file__).parents[2]
_PYTHON_TYPES: Final[Mapping[str, Any]] = {
    "str": str,
    "path": str,
    "int": int,
    "bool": bool,
    "list": list,
    "dict": Mapping,
}
# Maps each Ansible type name to the Python type that values are converted to. The last three keys are not type names
# but variable names. These variables hold settings for the agent and the controller, so their types follow the `Config`
# classes.
_TARGET_TYPES: Final[Mapping[str, Any]] = {
    "str": str,
    "path": str,
    "int": int,
    "bool": bool,
    "list": tuple[str, ...],
    "vagus_copies_always_ports": tuple[int, ...],
    "vagus_agent_settings": vagus_agent.config.Config,
    "vagus_controller_settings": vagus_controller.config.Config,
}
_TYPE_LABELS: Final = {
    "str": "text",
    "path": "a path",
    "int": "a whole number",
    "bool": "true or false",
    "list": "a list [ … ]",
    "dict": "tables of settings { … }",
}


class Unreadable(NamedTuple):
    """Placeholder for a value that Ansible could not evaluate, with the reason."""

    reason: str


@dataclass(frozen=True, slots=True)
class Variable:
    name: str
    role: str
    kind: str
    # The type of a list's items.
    elements: str
    default: Any
    required: bool
    choices: tuple[Any, ...]
    description: str


def declared_variables(ansible: Path = ANSIBLE) -> dict[str, Variable]:
    """Return every declared variable by name, in the order of the roles and their files."""
    return {variable.name: variable for variable in _iter_declared(ansible)}


def _iter_declared(ansible: Path) -> Iterator[Variable]:
    roles = ("common", "broker", "controller", "agent", "backup")
    files = [(f"vagus_{role}", ansible / f"roles/vagus_{role}/meta/argument_specs.yml") for role in roles]
    for role, file in [*files, ("", ansible / "variables.yml")]:
        for name, entry in yaml.safe_load(file.read_text())["argument_specs"].items():
            for variable, spec in entry["options"].items():
                yield Variable(
                    name=variable,
                    role=role or f"{name}.yml",
                    kind=spec["type"],
                    elements=spec.get("elements", "str"),
                    default=spec.get("default"),
                    required=spec.get("required", False),
                    choices=tuple(spec.get("choices", ())),
                    description=spec["description"],
                )


def read_variables(
    host_vars: Mapping[str, Any], roles: frozenset[str], declared: Mapping[str, Variable], source_index: SourceIndex
) -> tuple[dict[str, Any], list[tuple[str, str]]]:
    """Return the variable values of a host that has `roles`, and a list of (variable, error) pairs.

    A variable with an error gets its default value.
    """
    values: dict[str, Any] = {}
    problems: list[tuple[str, str]] = []
    for name in host_vars:
        if name.startswith("vagus_") and name not in declared:
            matches = difflib.get_close_matches(name, declared, n=1)
            hint = f"; did you mean {matches[0]}?" if matches else ""
            problems.append((name, f"unknown variable{hint} (see docs/ansible.md)"))
    for name, variable in declared.items():
        value = host_vars.get(name)
        errors: list[str] = []
        if value is None:
            if variable.required and variable.role in roles:
                errors = [f"is missing: {variable.description}"]
        elif isinstance(value, Unreadable):
            errors = [value.reason]
        else:
            kind = _TARGET_TYPES.get(name, _TARGET_TYPES.get(variable.kind))
            value = coerce(value, kind, name, source_index, _list_sink(errors))
            errors = errors or _type_errors(value, variable)
        problems += [(name, message) for message in errors]
        values[name] = _default(variable) if value is None or errors else value
    return values, problems


def _default(variable: Variable) -> Any:
    empty: dict[str, Any] = {"list": [], "dict": {}, "str": "", "path": ""}
    return copy.deepcopy(empty.get(variable.kind) if variable.default is None else variable.default)


def _list_sink(errors: list[str]) -> ErrorSink:
    return lambda key, message: errors.append(f"{key}: {message}" if key else message)


def _type_errors(value: Any, variable: Variable) -> list[str]:
    """Return an error message if `value` does not match the variable's declared type or choices."""
    kind, python_type = variable.kind, _PYTHON_TYPES[variable.kind]
    if not isinstance(value, python_type) or (kind == "int" and isinstance(value, bool)):
        return [f"must be {_TYPE_LABELS[kind]}, not {format_value(value)}"]
    if kind == "list" and variable.elements == "int" and not all(type(item) is int for item in value):
        return [f"must contain only whole numbers, not {format_value(value)}"]
    if kind == "list" and variable.elements == "str" and not all(isinstance(item, str) for item in value):
        return [f"must contain only strings, not {format_value(value)}"]
    if variable.choices and value not in variable.choices:
        return [f"must be one of {', '.join(variable.choices)}, not {format_value(value)}"]
    return []


def format_value(value: Any) -> str:
    text = repr(value)
    return text if len(text) <= 60 else text[:57] + "…"
