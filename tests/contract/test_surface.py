"""Tests that commands, settings, routes, metrics and Ansible variables stay backward compatible.

Each file in tests/contract/surface describes one release, as recorded by record.py there. Additions are allowed.
Anything removed or restricted fails with a sentence that describes what the earlier release offered.
"""

from __future__ import annotations

import copy
import importlib
import json
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from contract.surface.record import REPOSITORY, SURFACE, check_setting, describe_surface

RELEASES = sorted(SURFACE.glob("*.json"))
# Incompatible changes that are allowed, each with the reason why the earlier release was wrong. List only bug fixes
# here; behaviour that worked must not change.
ACCEPTED_CHANGES: dict[str, str] = {}


@pytest.fixture(params=RELEASES, ids=lambda path: path.stem)
def release(request: pytest.FixtureRequest) -> dict[str, Any]:
    return read_recording(request.param)


@cache
def read_recording(file: Path) -> dict[str, Any]:
    recording: dict[str, Any] = json.loads(file.read_text())
    return recording


@cache
def current_surface() -> dict[str, Any]:
    return describe_surface(REPOSITORY)


def test_recorded_interface_of_an_earlier_release_exists() -> None:
    assert RELEASES


def test_public_interface_of_earlier_release_is_still_supported(release: dict[str, Any]) -> None:
    assert [
        problem for problem in incompatibilities(release, current_surface()) if problem not in ACCEPTED_CHANGES
    ] == []


def test_list_of_accepted_incompatibilities_has_no_outdated_entries() -> None:
    problems = {message for file in RELEASES for message in incompatibilities(read_recording(file), current_surface())}
    assert set(ACCEPTED_CHANGES) <= problems


@pytest.fixture
def reused_parser(program: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Build the program's argument parser only once, because that takes longer than checking a file."""
    module = importlib.import_module(f"vagus_{program}.__main__")
    monkeypatch.setattr(module, "_build_parser", cache(module._build_parser))


@pytest.mark.slow
@pytest.mark.usefixtures("reused_parser")
@pytest.mark.parametrize("program", ["agent", "controller"])
def test_setting_values_of_earlier_release_are_still_accepted(release: dict[str, Any], program: str) -> None:
    """Check the release's example file, and each value that the release accepted in it."""
    example = release["examples"][program]
    assert check_setting(program, example, "", None) == ""
    refused = [
        f"{program}: {key} = {value!r} was accepted: {error.strip()}"
        for key, values in release["accepted"][program].items()
        for value in values
        if (error := check_setting(program, example, key, value))
    ]
    assert [problem for problem in refused if problem not in ACCEPTED_CHANGES] == []


# --- Finding incompatibilities ---------------------------------------------------------------------------------------


def incompatibilities(old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    """Yield a sentence for each feature that `old` offers and `new` does not."""
    for command, options in old["commands"].items():
        yield from _compare_command(command, options, new["commands"].get(command))
    for program, settings in old["settings"].items():
        for key, default in settings.items():
            yield from _compare_default(f"setting {key} of the {program}", default, new["settings"][program], key)
        for key in new["settings"][program].keys() - settings.keys():
            # A new setting may be required only if its TOML table is new too. Old settings files then stay valid.
            table = key.rpartition(".")[0]
            if new["settings"][program][key] == "required" and any(
                old_key.startswith(f"{table}.") for old_key in settings
            ):
                yield f"setting {key} of the {program} is required, and an earlier file does not have it"
    for page in old["pages"]:
        if page not in new["pages"]:
            yield f"{page} was served"
    schemas = SchemaComparison(old["schemas"], new["schemas"])
    for route, promised in old["routes"].items():
        if route not in new["routes"]:
            yield f"{route} was served"
        else:
            yield from schemas.compare_route(route, promised, new["routes"][route])
    for metric, labels in old["metrics"].items():
        if metric not in new["metrics"]:
            yield f"metric {metric} was there"
        elif missing := set(labels) - set(new["metrics"][metric]):
            yield f"metric {metric} had the label {', '.join(sorted(missing))}"
    for playbook in old["ansible"]["playbooks"]:
        if playbook not in new["ansible"]["playbooks"]:
            yield f"playbook {playbook} was there"
    for variable, spec in old["ansible"]["variables"].items():
        yield from _compare_variable(f"variable {variable}", spec, new["ansible"]["variables"].get(variable))
    for variable in new["ansible"]["variables"].keys() - old["ansible"]["variables"].keys():
        if new["ansible"]["variables"][variable].get("required"):
            yield f"variable {variable} is required, and an earlier inventory does not have it"


def _compare_command(command: str, options: dict[str, Any], new: dict[str, Any] | None) -> Iterator[str]:
    if new is None:
        yield f"{command} was a command"
        return
    for name, spec in options.items():
        label = f"{command}: {name}"
        if name not in new:
            yield f"{label} was there"
            continue
        became_optional = name.startswith("argument") and (spec["takes"], new[name]["takes"]) == ("one", "one or none")
        if spec["takes"] != new[name]["takes"] and not became_optional:
            yield f"{label} took {spec['takes']}, not {new[name]['takes']}"
        if new[name].get("required") and not spec.get("required"):
            yield f"{label} could be left out"
        if "choices" in new[name] and (gone := set(spec.get("choices", ["any text"])) - set(new[name]["choices"])):
            yield f"{label} took {', '.join(sorted(gone))}"
        for key in ("default", "environment"):
            if spec.get(key, new[name].get(key)) != new[name].get(key):
                yield f"{label} had the {key} {spec[key]}, not {new[name].get(key)}"
    for name, spec in new.items():
        if name not in options and spec.get("required"):
            yield f"{command}: {name} is required, and was not there"


def _compare_default(label: str, default: Any, new: dict[str, Any], key: str) -> Iterator[str]:
    if key not in new:
        yield f"{label} was there"
    elif new[key] != default and default != "required":
        yield f"{label} was {default!r} by default, not {new[key]!r}"


def _compare_variable(label: str, spec: dict[str, Any], new: dict[str, Any] | None) -> Iterator[str]:
    if new is None:
        yield f"{label} was there"
        return
    if spec["type"] != new["type"] and new["type"] != "raw":
        yield f"{label} was of type {spec['type']}, not {new['type']}"
    if new.get("required") and not spec.get("required"):
        yield f"{label} could be left out"
    elif spec.get("default", new.get("default")) != new.get("default"):
        yield f"{label} was {spec['default']!r} by default, not {new.get('default')!r}"
    if "choices" in new and not set(spec.get("choices", ["any"])) <= set(new["choices"]):
        yield f"{label} took more than {new['choices']}"


class SchemaComparison:
    """Compares the request and response schemas of two OpenAPI documents."""

    def __init__(self, old: dict[str, Any], new: dict[str, Any]) -> None:
        self._old, self._new = old, new
        self._seen: set[tuple[bool, str, str]] = set()

    def compare_route(self, route: str, old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
        parameters = new.get("parameters", {})
        for name, parameter in old.get("parameters", {}).items():
            if name not in parameters:
                yield f"{route} took the parameter {name}"
            else:
                yield from self.compare(
                    f"{route}: {name}", parameter["takes"], parameters[name]["takes"], is_request=True
                )
        for name, parameter in parameters.items():
            if parameter["required"] and not old.get("parameters", {}).get(name, {}).get("required"):
                yield f"{route} went without the parameter {name}"
        for part, is_request in (("body", True), ("answer", False)):
            if part in old:
                yield from self.compare(f"{route}: {part}", old[part], new.get(part, "null"), is_request=is_request)
            elif part == "body" and part in new:
                yield f"{route} went without a body"

    def compare(self, label: str, old_schema: Any, new_schema: Any, *, is_request: bool) -> Iterator[str]:
        """Yield the incompatibilities between two schemas.

        For requests (`is_request`), every value accepted before must still be accepted. Responses may contain only
        types that old clients know.
        """
        if isinstance(old_schema, str) and isinstance(new_schema, str) and old_schema[0] == new_schema[0] == "@":
            if (is_request, old_schema, new_schema) in self._seen:
                return
            self._seen.add((is_request, old_schema, new_schema))
        old, new = self._kinds(old_schema, self._old), self._kinds(new_schema, self._new)
        offered, accepted = (old, new) if is_request else (new, old)
        if "anything" not in accepted:
            for kind in offered.keys() - accepted.keys():
                if not (kind == "integer" and "number" in accepted):
                    yield f"{label} {'took' if is_request else 'was never'} {kind}"
        for kind in old.keys() & new.keys():
            yield from self._compare_details(label, old[kind], new[kind], is_request=is_request)

    def _kinds(self, schema: Any, schemas: dict[str, Any]) -> dict[str, Any]:
        while isinstance(schema, str) and schema.startswith("@"):
            schema = schemas[schema[1:]]
        if isinstance(schema, str):
            return {schema: {}}
        if "any" in schema:
            return {kind: detail for part in schema["any"] for kind, detail in self._kinds(part, schemas).items()}
        if "words" in schema:
            kinds = {
                "null" if value is None else "string" if isinstance(value, str) else "integer"
                for value in schema["words"]
            }
            return dict.fromkeys(kinds, schema)
        return {schema.get("is") or next(iter(schema)): schema}

    def _compare_details(
        self, label: str, old: dict[str, Any], new: dict[str, Any], *, is_request: bool
    ) -> Iterator[str]:
        if "fields" in old:
            yield from self._compare_fields(label, old["fields"], new["fields"], is_request=is_request)
        for kind in ("list", "map"):
            if kind in old:
                yield from self.compare(f"{label}[]", old[kind], new[kind], is_request=is_request)
        if not is_request:
            return
        if "words" in new and not set(old.get("words", ["any"])) <= set(new["words"]):
            yield f"{label} took {old.get('words', 'any text')}, not only {new['words']}"
        for key in ("minimum", "minLength"):
            if key in new and new[key] > old.get(key, float("-inf")):
                yield f"{label} had the {key} {old.get(key)}, not {new[key]}"
        for key in ("maximum", "maxLength"):
            if key in new and new[key] < old.get(key, float("inf")):
                yield f"{label} had the {key} {old.get(key)}, not {new[key]}"
        if new.get("pattern") not in (None, old.get("pattern")):
            yield f"{label} had the pattern {old.get('pattern')}, not {new['pattern']}"

    def _compare_fields(
        self, label: str, old: dict[str, Any], new: dict[str, Any], *, is_request: bool
    ) -> Iterator[str]:
        """Yield the incompatibilities between two sets of fields. Names of optional fields end in `?`."""
        by_name = {name.rstrip("?"): (name, schema) for name, schema in new.items()}
        for name, schema in old.items():
            field = name.rstrip("?")
            if field not in by_name:
                yield f"{label} {'took' if is_request else 'had'} {field}"
                continue
            if not is_request and name == field and by_name[field][0] != field:
                yield f"{label} always had {field}"
            yield from self.compare(f"{label}.{field}", schema, by_name[field][1], is_request=is_request)
        if is_request:
            yield from (f"{label} went without {name}" for name in new if name[-1] != "?" and name not in old)


# --- Tests of the compatibility check itself -------------------------------------------------------------------------


def changed_surface(key_path: str, value: Any) -> dict[str, Any]:
    """Return the current interface with one value replaced, or deleted if `value` is None.

    `key_path` is a path of keys separated by ` > `.
    """
    interface = copy.deepcopy(current_surface())
    *parents, last = key_path.split(" > ")
    table = interface
    for step in parents:
        table = table[step]
    if value is None:
        del table[last]
    else:
        table[last] = value
    return interface


@pytest.mark.parametrize(
    ("key_path", "value", "message"),
    [
        ("commands > vagus-agent doctor", None, "vagus-agent doctor was a command"),
        ("commands > vagusctl events > --limit", None, "vagusctl events: --limit was there"),
        ("commands > vagusctl events > --from", {"takes": "one", "required": True}, "--from is required"),
        ("commands > install-release > --root > default", "/usr", "had the default /opt/vagus, not /usr"),
        ("settings > agent > probe.port", None, "setting probe.port of the agent was there"),
        ("settings > controller > http.port", 80, "was 8118 by default, not 80"),
        ("settings > agent > probe.colour", "required", "setting probe.colour of the agent is required"),
        ("routes > GET /api/v1/fleet", None, "GET /api/v1/fleet was served"),
        ("routes > GET /api/v1/events > parameters > limit", None, "took the parameter limit"),
        ("schemas > NodeView > fields > name", None, "had name"),
        ("schemas > NodeView > fields > name", {"any": ["string", "null"]}, "name was never null"),
        ("schemas > PauseAsk > fields > why", "string", "went without why"),
        ("schemas > PauseAsk > fields > for_s", "string", "for_s took"),
        ("metrics > vagus_node_load1", ["node"], "metric vagus_node_load1 had the label site"),
        ("ansible > variables > vagus_site", None, "variable vagus_site was there"),
        ("ansible > variables > vagus_town", {"type": "str", "required": True}, "variable vagus_town is required"),
    ],
)
def test_compatibility_check_detects_breaking_changes(key_path: str, value: Any, message: str) -> None:
    changed = changed_surface(key_path, value)
    problems = [problem for file in RELEASES for problem in incompatibilities(read_recording(file), changed)]
    assert any(message in problem for problem in problems), problems


@pytest.mark.parametrize(
    ("key_path", "value"),
    [
        ("commands > vagus-agent dance", {"--with": {"takes": "one", "required": True}}),
        ("commands > vagusctl events > --since", {"takes": "one"}),
        ("settings > agent > probe.colour", "red"),
        ("schemas > NodeView > fields > colour", "string"),
        ("schemas > PauseAsk > fields > colour?", "string"),
        ("metrics > vagus_node_colour", ["node"]),
        ("ansible > variables > vagus_town", {"type": "str", "default": ""}),
    ],
)
def test_compatibility_check_allows_additions(key_path: str, value: Any) -> None:
    assert set(incompatibilities(current_surface(), changed_surface(key_path, value))) == set()
