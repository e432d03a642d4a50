"""Records a release's public interface: commands, settings, routes, metrics and Ansible variables.

tests/contract/test_surface.py checks later releases against the recording.

    scripts/record-release 0.2          # at a release: also writes tests/contract/surface/0.2.json
"""

from __future__ import annotations

import argparse
import contextlib
import importlib
import io
import json
import re
import runpy
import sys
import tempfile
import tomllib
import types
from collections.abc import Callable, Iterator
from enum import EnumType
from pathlib import Path
from typing import Any, Literal, get_args, get_origin
from unittest import mock

import msgspec
import yaml

SURFACE = Path(__file__).parent
REPOSITORY = SURFACE.parents[2]
PROGRAMS = ("agent", "controller")
# Optional settings that the example files omit.
MORE: dict[str, dict[str, Any]] = {
    "agent": {
        "etcd": {"endpoint": "127.0.0.1:2379"},
        "checks": [{"name": "etcd-austin", "tcp": "10.99.0.2:2380", "peer": "austin"}],
    },
    "controller": {
        "http": {
            "url": "https://vagus.example.org",
            "oidc": {"issuer": "https://id.example.org", "client_id": "vagus", "operators": ["ines@example.org"]},
            "public_status": {"title": "Harbour", "group": [{"name": "Pis", "nodes": ["tokyo"], "sites": ["Austin"]}]},
        },
        "failover": {"windows": [{"at": "sun 02:00-04:00", "reason": "works", "scope": "node", "target": "tokyo"}]},
        "notify": {"channel": [{"name": "ops", "url": "json://127.0.0.1/hook", "quiet": ["* 22:00-06:00"]}]},
        "drill": {"schedule": "0 4 * * 0"},
    },
}


def surface(tree: Path) -> dict[str, Any]:
    """Describe the public interface, except for the allowed values of settings, which `accepted` finds."""
    described, metrics = served()
    found = {
        "commands": commands(tree),
        "settings": {name: dict(sorted(settings(name))) for name in PROGRAMS},
        **described,
        "metrics": metrics,
        "ansible": ansible(tree),
    }
    return dict(json.loads(json.dumps(found)))


# --- Commands --------------------------------------------------------------------------------------------------------


class _Caught(BaseException):
    """Aborts a program just before it parses its arguments, and carries its parser."""


def _catch(parser: Any, *_: Any, **__: Any) -> None:
    raise _Caught(parser)


def parser_of(start: Callable[[], object]) -> Any:
    import typer

    real = argparse.ArgumentParser.parse_args, typer.Typer.__call__, sys.argv, sys.path[:]
    argparse.ArgumentParser.parse_args = typer.Typer.__call__ = _catch  # type: ignore[assignment, method-assign]
    sys.argv = ["program"]
    try:
        start()
    except _Caught as caught:
        return caught.args[0]
    finally:
        argparse.ArgumentParser.parse_args, typer.Typer.__call__, sys.argv, sys.path[:] = real  # type: ignore[method-assign]
    raise AssertionError("it reads no command line")


def commands(tree: Path) -> dict[str, Any]:
    """Return the options and arguments of every command, keyed by command name."""
    import typer

    found: dict[str, Any] = {}
    project = tomllib.loads((tree / "pyproject.toml").read_text())["project"]
    for name, entry in project["scripts"].items():
        module, _, function = entry.partition(":")
        parser = parser_of(getattr(importlib.import_module(module), function))
        if isinstance(parser, typer.Typer):
            found |= _click(typer.main.get_command(parser), name)
        else:
            found |= _argparse(parser, name)
    programs = {"install-release": tree / "packaging/release/install_release.py"}
    for script in sorted((tree / "scripts").iterdir()):
        runs = re.search(r'"\$ROOT/(\S+\.py)" "\$@"', script.read_text())
        if runs:
            programs[f"scripts/{script.name}"] = tree / runs[1]
        elif script.name != "lib":
            found[f"scripts/{script.name}"] = {}
    for name, file in programs.items():
        found |= _argparse(parser_of(lambda file=file: runpy.run_path(str(file), run_name="__main__")), name)
    return found


def _argparse(parser: argparse.ArgumentParser, name: str) -> dict[str, Any]:
    found: dict[str, Any] = {name: {}}
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for command, inner in action.choices.items():
                found |= _argparse(inner, f"{name} {command}")
        elif not isinstance(action, argparse._HelpAction):
            takes = {0: "nothing", None: "one", "?": "one or none", "+": "some", "*": "any"}.get(action.nargs, "some")
            about = _about(takes, action.required, action.choices, action.default)
            for flag in action.option_strings or [_next(found[name])]:
                found[name][flag] = about
    return found


def _click(command: Any, name: str) -> dict[str, Any]:
    found: dict[str, Any] = {name: {}}
    for parameter in command.params:
        if parameter.name in ("help", "install_completion", "show_completion"):
            continue
        is_flag = getattr(parameter, "is_flag", False)
        takes = "nothing" if is_flag else "any" if parameter.nargs == -1 or parameter.multiple else "one"
        about = _about(takes, parameter.required, _choices(parameter), parameter.default)
        if parameter.envvar:
            about["environment"] = parameter.envvar
        is_option = parameter.param_type_name == "option"
        for flag in [*parameter.opts, *parameter.secondary_opts] if is_option else [_next(found[name])]:
            found[name][flag] = about
    for inner, each in getattr(command, "commands", {}).items():
        found |= _click(each, f"{name} {inner}")
    return found


def _next(found: dict[str, Any]) -> str:
    """Return the name of the next positional argument. These are identified by position."""
    return f"argument {1 + sum(each.startswith('argument') for each in found)}"


def _choices(parameter: Any) -> Any:
    """Return a parameter's choices. Newer Typer versions use type annotations, older ones Click's types."""
    if hasattr(parameter, "type"):
        return getattr(parameter.type, "choices", None)
    kind = parameter.type_descriptor.annotation
    return get_args(kind) if get_origin(kind) is Literal else list(kind) if isinstance(kind, EnumType) else None


def _about(takes: str, required: bool, choices: Any, default: Any) -> dict[str, Any]:
    about: dict[str, Any] = {"takes": takes}
    if required:
        about["required"] = True
    if choices:
        about["choices"] = [str(getattr(each, "value", each)) for each in choices]
    if default is not None and not isinstance(default, bool) and str(default).startswith(("/etc/", "/opt/", "http")):
        about["default"] = str(default)
    return about


# --- Settings --------------------------------------------------------------------------------------------------------


def settings(name: str) -> Iterator[tuple[str, Any]]:
    """Yield each setting's key and default, or "required" if it has none. `[]` marks a list of tables."""
    yield from _keys(importlib.import_module(f"vagus_{name}.config").Config, "")


def _keys(kind: type[msgspec.Struct], within: str) -> Iterator[tuple[str, Any]]:
    for field in msgspec.structs.fields(kind):
        key, inner, many = within + field.encode_name, _table(field.type), get_origin(field.type) is tuple
        if inner is None or many:
            default = "required" if field.required else field.default
            yield key, msgspec.to_builtins({} if default is msgspec.NODEFAULT else default, enc_hook=str)
        if inner is not None:
            yield from _keys(inner, f"{key}[]." if many else f"{key}.")


def _parts(kind: Any) -> tuple[Any, ...]:
    return get_args(kind) if isinstance(kind, types.UnionType) or get_origin(kind) is tuple else (kind,)


def _table(kind: Any) -> type[msgspec.Struct] | None:
    return next((each for each in _parts(kind) if isinstance(each, type) and issubclass(each, msgspec.Struct)), None)


def judge(name: str, example: dict[str, Any], key: str, value: Any) -> str:
    """Run `check-config` on `example` with `key` set to `value`. Return the error, or "" if it passes."""
    import tomli_w

    document: Any = json.loads(json.dumps(example))
    if key:
        *parents, last = key.split(".")
        table = document
        for step in parents:
            many = step.endswith("[]")
            table = table.setdefault(step.removesuffix("[]"), [{}] if many else {})
            table = table[0] if many else table
        table[last] = value
    main = importlib.import_module(f"vagus_{name}.__main__").main
    said = io.StringIO()
    with tempfile.NamedTemporaryFile("w", suffix=".toml") as file:
        file.write(tomli_w.dumps(document))
        file.flush()
        with contextlib.redirect_stdout(said), contextlib.redirect_stderr(said):
            code = main(["check-config", "--no-files", "--config", file.name])
        return said.getvalue().replace(file.name, "") if code else ""


def accepted(name: str, example: dict[str, Any]) -> dict[str, list[Any]]:
    """Return accepted values for each key: the minimum and maximum of a number, and every valid choice."""
    found: dict[str, list[Any]] = {}

    def try_all(kind: type[msgspec.Struct], within: str) -> None:
        for field in msgspec.structs.fields(kind):
            key, inner = within + field.encode_name, _table(field.type)
            if inner is not None:
                try_all(inner, f"{key}[]." if get_origin(field.type) is tuple else f"{key}.")
                continue
            values: list[Any] = []
            for part in _parts(field.type):
                if get_origin(part) is Literal:
                    many = get_origin(field.type) is tuple
                    words = [[each] if many else each for each in get_args(part)]
                    values += [each for each in words if not judge(name, example, key, each)]
                elif part is bool:
                    values += [each for each in (True, False) if not judge(name, example, key, each)]
                elif part in (int, float) and get_origin(field.type) is not tuple:
                    values += _extremes(name, example, key, part)
            if values:
                found[key] = values

    try_all(importlib.import_module(f"vagus_{name}.config").Config, "")
    return found


def _extremes(name: str, example: dict[str, Any], key: str, kind: type) -> list[Any]:
    """Find a numeric setting's minimum and maximum from the numbers in its out-of-range error."""
    found = []
    for beyond, pick in ((-(10**12), min), (10**12, max)):
        said = judge(name, example, key, kind(beyond))
        named = {kind(float(each)) for each in re.findall(r"-?\d+(?:\.\d+)?(?:e[+-]?\d+)?", said.partition(": ")[2])}
        sound = [each for each in named if not judge(name, example, key, each)] if said else [kind(beyond)]
        found += [pick(sound)] if sound and pick(sound) not in found else []
    return found


# --- Routes and metrics ----------------------------------------------------------------------------------------------


def served() -> tuple[dict[str, Any], dict[str, list[str]]]:
    """Return the routes with their schemas, and the metrics with their labels for a fleet that has them all."""
    import httpx
    from prometheus_client.core import GaugeMetricFamily

    from browser import samples
    from contract.fleet_samples import TOKEN, MemoryOperator, Running
    from vagus_controller.config import PublicStatus

    metrics: dict[str, list[str]] = {}
    real = GaugeMetricFamily.__init__

    def noted(family: Any, name: str, *more: Any, **named: Any) -> None:
        real(family, name, *more, **named)
        metrics[name] = sorted(family._labelnames)

    with tempfile.TemporaryDirectory() as folder:
        status = PublicStatus(title="Harbour")
        running = Running(Path(folder) / "vagus.db", MemoryOperator(samples.bad_hour()), public_status=status)
        bearer = {"Authorization": f"Bearer {TOKEN}"}
        with running, httpx.Client(base_url=running.url, headers=bearer, timeout=20) as client:
            document = client.get("/api/v1/openapi.json").json()
            with mock.patch.object(GaugeMetricFamily, "__init__", noted):
                text = client.get("/metrics").text
            metrics = {name: labels for name, labels in metrics.items() if f"# TYPE {name} gauge" in text}
        others = {
            f"{method} {route.path_format}"
            for route in running._app.routes
            for method in getattr(route, "methods", ())
            if method in ("GET", "POST") and not route.path_format.startswith(("/api/", "/static/"))
        }
    routes = {
        f"{method.upper()} {path}": _operation(operation)
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
        if isinstance(operation, dict)
    }
    schemas = {name: _schema(schema) for name, schema in document["components"]["schemas"].items()}
    return {"pages": sorted(others), "routes": routes, "schemas": schemas}, metrics


def _operation(operation: dict[str, Any]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for each in operation.get("parameters", []):
        found.setdefault("parameters", {})[each["name"]] = {
            "required": each.get("required", False),
            "takes": _schema(each["schema"]),
        }
    for body in operation.get("requestBody", {}).get("content", {}).values():
        found["body"] = _schema(body["schema"])
    for code, answer in operation["responses"].items():
        for content in answer.get("content", {}).values() if code < "400" else ():
            found["answer"] = _schema(content["schema"])
    return found


def _schema(schema: dict[str, Any]) -> Any:
    """Condense a JSON schema and drop its descriptions. A plain type becomes "string", a reference "@Name"."""
    if "$ref" in schema:
        return "@" + schema["$ref"].rpartition("/")[2]
    for key in ("anyOf", "oneOf"):
        if key in schema:
            return {"any": [_schema(each) for each in schema[key]]}
    if "const" in schema or "enum" in schema:
        return {"words": schema.get("enum", [schema.get("const")])}
    if isinstance(schema.get("type"), list):
        return {"any": [_schema({**schema, "type": each}) for each in schema["type"]]}
    if "properties" in schema:
        required = schema.get("required", [])
        fields = {
            name + ("" if name in required else "?"): _schema(each) for name, each in schema["properties"].items()
        }
        return {"fields": fields}
    if schema.get("type") == "array":
        items = schema.get("items") or (schema.get("prefixItems") or [{}])[0]
        return {"list": _schema(items)}
    if isinstance(schema.get("additionalProperties"), dict):
        return {"map": _schema(schema["additionalProperties"])}
    bounds = {key: schema[key] for key in ("minimum", "maximum", "minLength", "maxLength", "pattern") if key in schema}
    kind = schema.get("type", "anything")
    return {"is": kind, **bounds} if bounds else kind


# --- Ansible ------------------------------------------------------------------------------------------------------


def ansible(tree: Path) -> dict[str, Any]:
    """Return the playbooks and the specification of every Ansible variable."""
    files = [*sorted((tree / "ansible/roles").glob("*/meta/argument_specs.yml")), tree / "ansible/variables.yml"]
    variables = {
        name: {key: about[key] for key in ("type", "elements", "required", "choices", "default") if key in about}
        for file in files
        for entry in yaml.safe_load(file.read_text())["argument_specs"].values()
        for name, about in (entry.get("options") or {}).items()
    }
    plays = [
        file.name
        for file in sorted((tree / "ansible").glob("*.yml"))
        if isinstance(yaml.safe_load(file.read_text()), list)
    ]
    return {"playbooks": plays, "variables": dict(sorted(variables.items()))}


# --- Writing a readable file -----------------------------------------------------------------------------------------


def text_of(value: Any, depth: int = 3) -> str:
    """Format `value` as JSON with one line per key, down to `depth` levels."""
    if depth == 0 or not isinstance(value, dict) or not value:
        return json.dumps(value, ensure_ascii=False)
    lines = (f"{json.dumps(key, ensure_ascii=False)}: {text_of(each, depth - 1)}" for key, each in value.items())
    return "{\n" + ",\n".join(lines) + "\n}"


def record(version: str, tree: Path = REPOSITORY) -> None:
    found = surface(tree)
    found["examples"] = {}
    found["accepted"] = {}
    for name in PROGRAMS:
        example = tomllib.loads((tree / f"{name}/vagus_{name}/examples/{name}.toml").read_text())
        for table, more in MORE[name].items():
            example[table] = {**example.get(table, {}), **more} if isinstance(more, dict) else more
        assert not (said := judge(name, example, "", None)), said
        found["examples"][name] = example
        found["accepted"][name] = accepted(name, example)
    (SURFACE / f"{version}.json").write_text(text_of(found) + "\n")


if __name__ == "__main__":
    record(sys.argv[1], *map(Path, sys.argv[2:]))
