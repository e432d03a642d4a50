"""Tests that commands, settings, routes, metrics and Ansible variables stay backward compatible.

Each file in tests/contract/surface describes one release, as recorded by record.py there. Additions are allowed.
Anything removed or restricted fails with a sentence that describes what the earlier release offered.
"""

from __future__ import annotations

import copy
import json
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from contract.surface.record import REPOSITORY, SURFACE, judge, surface

RELEASES = sorted(SURFACE.glob("*.json"))
# Accepted incompatibilities, mapped to why the earlier release was wrong. List only bug fixes here; behaviour that
# worked must not change.
CORRECTED: dict[str, str] = {
    "variable vagus_secrets_file was 'vagus-secrets.yml' by default, not ''": (
        "Ansible read it as an inventory there; where a file of that name is, it is still the one that counts"
    ),
}


@pytest.fixture(params=RELEASES, ids=lambda path: path.stem)
def release(request: pytest.FixtureRequest) -> dict[str, Any]:
    return read(request.param)


@cache
def read(file: Path) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(file.read_text())
    return found


@cache
def today() -> dict[str, Any]:
    return surface(REPOSITORY)


def test_recorded_interface_of_an_earlier_release_exists() -> None:
    assert RELEASES


def test_public_interface_of_earlier_release_is_still_supported(release: dict[str, Any]) -> None:
    assert [each for each in broken(release, today()) if each not in CORRECTED] == []


def test_every_listed_incompatibility_still_occurs() -> None:
    found = {sentence for file in RELEASES for sentence in broken(read(file), today())}
    assert set(CORRECTED) <= found


@pytest.mark.parametrize("program", ["agent", "controller"])
def test_setting_values_of_earlier_release_are_still_accepted(release: dict[str, Any], program: str) -> None:
    """Check the release's example file, and each value that the release accepted in it."""
    example = release["examples"][program]
    assert judge(program, example, "", None) == ""
    refused = [
        f"{program}: {key} = {value!r} was accepted: {said.strip()}"
        for key, values in release["accepted"][program].items()
        for value in values
        if (said := judge(program, example, key, value))
    ]
    assert [each for each in refused if each not in CORRECTED] == []


# --- Finding incompatibilities ---------------------------------------------------------------------------------------


def broken(was: dict[str, Any], now: dict[str, Any]) -> Iterator[str]:
    """Yield a sentence for each feature that `was` offers and `now` does not."""
    for command, options in was["commands"].items():
        yield from _command(command, options, now["commands"].get(command))
    for program, settings in was["settings"].items():
        for key, default in settings.items():
            yield from _value(f"setting {key} of the {program}", default, now["settings"][program], key)
        for key in now["settings"][program].keys() - settings.keys():
            # A new setting may be required if its whole table is new.
            table = key.rpartition(".")[0]
            if now["settings"][program][key] == "required" and any(each.startswith(f"{table}.") for each in settings):
                yield f"setting {key} of the {program} is required, and an earlier file does not have it"
    for page in was["pages"]:
        if page not in now["pages"]:
            yield f"{page} was served"
    schemas = Schemas(was["schemas"], now["schemas"])
    for route, promised in was["routes"].items():
        if route not in now["routes"]:
            yield f"{route} was served"
        else:
            yield from schemas.route(route, promised, now["routes"][route])
    for metric, labels in was["metrics"].items():
        if metric not in now["metrics"]:
            yield f"metric {metric} was there"
        elif missing := set(labels) - set(now["metrics"][metric]):
            yield f"metric {metric} had the label {', '.join(sorted(missing))}"
    for playbook in was["ansible"]["playbooks"]:
        if playbook not in now["ansible"]["playbooks"]:
            yield f"playbook {playbook} was there"
    for variable, about in was["ansible"]["variables"].items():
        yield from _variable(f"variable {variable}", about, now["ansible"]["variables"].get(variable))
    for variable in now["ansible"]["variables"].keys() - was["ansible"]["variables"].keys():
        if now["ansible"]["variables"][variable].get("required"):
            yield f"variable {variable} is required, and an earlier inventory does not have it"


def _command(command: str, options: dict[str, Any], now: dict[str, Any] | None) -> Iterator[str]:
    if now is None:
        yield f"{command} was a command"
        return
    for name, about in options.items():
        what = f"{command}: {name}"
        if name not in now:
            yield f"{what} was there"
            continue
        optional_now = name.startswith("argument") and (about["takes"], now[name]["takes"]) == ("one", "one or none")
        if about["takes"] != now[name]["takes"] and not optional_now:
            yield f"{what} took {about['takes']}, not {now[name]['takes']}"
        if now[name].get("required") and not about.get("required"):
            yield f"{what} could be left out"
        if "choices" in now[name] and (gone := set(about.get("choices", ["any text"])) - set(now[name]["choices"])):
            yield f"{what} took {', '.join(sorted(gone))}"
        for key in ("default", "environment"):
            if about.get(key, now[name].get(key)) != now[name].get(key):
                yield f"{what} had the {key} {about[key]}, not {now[name].get(key)}"
    for name, about in now.items():
        if name not in options and about.get("required"):
            yield f"{command}: {name} is required, and was not there"


def _value(what: str, default: Any, now: dict[str, Any], key: str) -> Iterator[str]:
    if key not in now:
        yield f"{what} was there"
    elif now[key] != default and default != "required":
        yield f"{what} was {default!r} by default, not {now[key]!r}"


def _variable(what: str, about: dict[str, Any], now: dict[str, Any] | None) -> Iterator[str]:
    if now is None:
        yield f"{what} was there"
        return
    if about["type"] != now["type"] and now["type"] != "raw":
        yield f"{what} was of type {about['type']}, not {now['type']}"
    if now.get("required") and not about.get("required"):
        yield f"{what} could be left out"
    elif about.get("default", now.get("default")) != now.get("default"):
        yield f"{what} was {about['default']!r} by default, not {now.get('default')!r}"
    if "choices" in now and not set(about.get("choices", ["any"])) <= set(now["choices"]):
        yield f"{what} took more than {now['choices']}"


class Schemas:
    """Compares the request and response schemas of two OpenAPI documents."""

    def __init__(self, was: dict[str, Any], now: dict[str, Any]) -> None:
        self._was, self._now = was, now
        self._seen: set[tuple[bool, str, str]] = set()

    def route(self, route: str, was: dict[str, Any], now: dict[str, Any]) -> Iterator[str]:
        known = now.get("parameters", {})
        for name, parameter in was.get("parameters", {}).items():
            if name not in known:
                yield f"{route} took the parameter {name}"
            else:
                yield from self.less(f"{route}: {name}", parameter["takes"], known[name]["takes"], sent=True)
        for name, parameter in known.items():
            if parameter["required"] and not was.get("parameters", {}).get(name, {}).get("required"):
                yield f"{route} went without the parameter {name}"
        for part, sent in (("body", True), ("answer", False)):
            if part in was:
                yield from self.less(f"{route}: {part}", was[part], now.get(part, "null"), sent=sent)
            elif part == "body" and part in now:
                yield f"{route} went without a body"

    def less(self, what: str, was: Any, now: Any, *, sent: bool) -> Iterator[str]:
        """Yield the incompatibilities between two schemas.

        For requests (`sent`), every value accepted before must still be accepted. Responses may contain only types that
        old clients know.
        """
        if isinstance(was, str) and isinstance(now, str) and was[0] == now[0] == "@":
            if (sent, was, now) in self._seen:
                return
            self._seen.add((sent, was, now))
        old, new = self._kinds(was, self._was), self._kinds(now, self._now)
        given, known = (old, new) if sent else (new, old)
        if "anything" not in known:
            for kind in given.keys() - known.keys():
                if not (kind == "integer" and "number" in known):
                    yield f"{what} {'took' if sent else 'was never'} {kind}"
        for kind in old.keys() & new.keys():
            yield from self._inside(what, old[kind], new[kind], sent=sent)

    def _kinds(self, schema: Any, schemas: dict[str, Any]) -> dict[str, Any]:
        while isinstance(schema, str) and schema.startswith("@"):
            schema = schemas[schema[1:]]
        if isinstance(schema, str):
            return {schema: {}}
        if "any" in schema:
            return {kind: each for part in schema["any"] for kind, each in self._kinds(part, schemas).items()}
        if "words" in schema:
            kinds = {
                "null" if word is None else "string" if isinstance(word, str) else "integer" for word in schema["words"]
            }
            return dict.fromkeys(kinds, schema)
        return {schema.get("is") or next(iter(schema)): schema}

    def _inside(self, what: str, was: dict[str, Any], now: dict[str, Any], *, sent: bool) -> Iterator[str]:
        if "fields" in was:
            yield from self._fields(what, was["fields"], now["fields"], sent=sent)
        for kind in ("list", "map"):
            if kind in was:
                yield from self.less(f"{what}[]", was[kind], now[kind], sent=sent)
        if not sent:
            return
        if "words" in now and not set(was.get("words", ["any"])) <= set(now["words"]):
            yield f"{what} took {was.get('words', 'any text')}, not only {now['words']}"
        for key in ("minimum", "minLength"):
            if key in now and now[key] > was.get(key, float("-inf")):
                yield f"{what} had the {key} {was.get(key)}, not {now[key]}"
        for key in ("maximum", "maxLength"):
            if key in now and now[key] < was.get(key, float("inf")):
                yield f"{what} had the {key} {was.get(key)}, not {now[key]}"
        if now.get("pattern") not in (None, was.get("pattern")):
            yield f"{what} had the pattern {was.get('pattern')}, not {now['pattern']}"

    def _fields(self, what: str, was: dict[str, Any], now: dict[str, Any], *, sent: bool) -> Iterator[str]:
        """Yield the incompatibilities between two sets of fields. Names of optional fields end in `?`."""
        known = {name.rstrip("?"): (name, schema) for name, schema in now.items()}
        for name, schema in was.items():
            field = name.rstrip("?")
            if field not in known:
                yield f"{what} {'took' if sent else 'had'} {field}"
                continue
            if not sent and name == field and known[field][0] != field:
                yield f"{what} always had {field}"
            yield from self.less(f"{what}.{field}", schema, known[field][1], sent=sent)
        if sent:
            yield from (f"{what} went without {name}" for name in now if name[-1] != "?" and name not in was)


# --- Tests of the compatibility check itself -------------------------------------------------------------------------


def changed(where: str, value: Any) -> dict[str, Any]:
    """Return the current interface with one value replaced, or deleted if `value` is None.

    `where` is a path of keys separated by ` > `.
    """
    found = copy.deepcopy(today())
    *parents, last = where.split(" > ")
    table = found
    for step in parents:
        table = table[step]
    if value is None:
        del table[last]
    else:
        table[last] = value
    return found


@pytest.mark.parametrize(
    ("where", "value", "sentence"),
    [
        ("commands > vagus-agent doctor", None, "vagus-agent doctor was a command"),
        ("commands > vagusctl events > --limit", None, "vagusctl events: --limit was there"),
        ("commands > vagusctl events > --since", {"takes": "one", "required": True}, "--since is required"),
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
def test_compatibility_check_detects_breaking_changes(where: str, value: Any, sentence: str) -> None:
    found = [each for file in RELEASES for each in broken(read(file), changed(where, value))]
    assert any(sentence in each for each in found), found


@pytest.mark.parametrize(
    ("where", "value"),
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
def test_compatibility_check_allows_additions(where: str, value: Any) -> None:
    assert set(broken(today(), changed(where, value))) == set()
