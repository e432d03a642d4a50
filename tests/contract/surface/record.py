"""Records a release's public interface: commands, settings, routes, metrics and Ansible variables.

tests/contract/test_surface.py checks later releases against the recording.

    scripts/record-release 0.9          # at a release: also writes tests/contract/surface/0.9.json
"""

from __future__ import annotations

import argparse
import contextlib
import importlib
import importlib.util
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
from functools import partial
from pathlib import Path
from typing import Any, Literal, get_args, get_origin
from unittest import mock

import msgspec
import yaml

SURFACE = Path(__file__).parent
REPOSITORY = SURFACE.parents[2]
PROGRAMS = ("agent", "controller")
# Optional settings that the example files omit.
EXTRA_SETTINGS: dict[str, dict[str, Any]] = {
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


def describe_surface(tree: Path) -> dict[str, Any]:
    """Describe the public interface, except for the allowed values of settings, which `accepted_values` finds."""
    api, metrics = describe_api()
    interface = {
        "commands": describe_commands(tree),
        "settings": {name: dict(sorted(describe_settings(name))) for name in PROGRAMS},
        **api,
        "metrics": metrics,
        "ansible": describe_ansible(tree),
    }
    return dict(json.loads(json.dumps(interface)))


# --- Commands --------------------------------------------------------------------------------------------------------


class _ParserCaptured(BaseException):
    """Aborts a program just before it parses its arguments, and carries its parser."""


def _capture(parser: Any, *_: Any, **__: Any) -> None:
    raise _ParserCaptured(parser)


def capture_parser(start: Callable[[], object]) -> Any:
    import typer

    originals = argparse.ArgumentParser.parse_args, typer.Typer.__call__, sys.argv, sys.path[:]
    argparse.ArgumentParser.parse_args = typer.Typer.__call__ = _capture  # type: ignore[assignment, method-assign]
    sys.argv = ["program"]
    try:
        start()
    except _ParserCaptured as caught:
        return caught.args[0]
    finally:
        argparse.ArgumentParser.parse_args, typer.Typer.__call__, sys.argv, sys.path[:] = originals  # type: ignore[method-assign]
    raise AssertionError("the program did not parse its arguments")


def describe_commands(tree: Path) -> dict[str, Any]:
    """Return the options and arguments of every command, keyed by command name."""
    import typer

    options: dict[str, Any] = {}
    project = tomllib.loads((tree / "pyproject.toml").read_text())["project"]
    for name, entry in project["scripts"].items():
        module, _, function = entry.partition(":")
        parser = capture_parser(getattr(importlib.import_module(module), function))
        if isinstance(parser, typer.Typer):
            options |= _describe_click(typer.main.get_command(parser), name)
        else:
            options |= _describe_argparse(parser, name)
    programs = {"install-release": tree / "packaging/release/install_release.py"}
    for script in sorted((tree / "scripts").iterdir()):
        # These are not commands for users: a shell library, and two launchers for code in tests/.
        if script.name in ("lib", "gallery", "update-reference", "update-stories"):
            continue
        text = script.read_text()
        if match := re.search(r'"\$ROOT/(\S+\.py)" "\$@"', text):
            programs[f"scripts/{script.name}"] = tree / match[1]
        elif match := re.search(r'exec "\$PYTHON" -m (\S+) "\$@"', text):
            programs[f"scripts/{script.name}"] = Path(importlib.util.find_spec(match[1]).origin)
        else:
            options[f"scripts/{script.name}"] = {}
    for name, file in programs.items():
        options |= _describe_argparse(capture_parser(partial(_run_script, file)), name)
    return options


def _run_script(file: Path) -> None:
    """Run `file` as `python FILE` would, so that it can import its neighbours. `capture_parser` restores sys.path."""
    sys.path.insert(0, str(file.parent))
    runpy.run_path(str(file), run_name="__main__")


def _describe_argparse(parser: argparse.ArgumentParser, name: str) -> dict[str, Any]:
    options: dict[str, Any] = {name: {}}
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for command, subparser in action.choices.items():
                options |= _describe_argparse(subparser, f"{name} {command}")
        elif not isinstance(action, argparse._HelpAction):
            arity = {0: "nothing", None: "one", "?": "one or none", "+": "some", "*": "any"}.get(action.nargs, "some")
            spec = _describe_option(arity, action.required, action.choices, action.default)
            for flag in action.option_strings or [_next_argument(options[name])]:
                options[name][flag] = spec
    return options


def _describe_click(command: Any, name: str) -> dict[str, Any]:
    options: dict[str, Any] = {name: {}}
    for parameter in command.params:
        if parameter.name in ("help", "install_completion", "show_completion"):
            continue
        is_flag = getattr(parameter, "is_flag", False)
        arity = "nothing" if is_flag else "any" if parameter.nargs == -1 or parameter.multiple else "one"
        spec = _describe_option(arity, parameter.required, _choices(parameter), parameter.default)
        if parameter.envvar:
            spec["environment"] = parameter.envvar
        is_option = parameter.param_type_name == "option"
        for flag in [*parameter.opts, *parameter.secondary_opts] if is_option else [_next_argument(options[name])]:
            options[name][flag] = spec
    for subname, subcommand in getattr(command, "commands", {}).items():
        options |= _describe_click(subcommand, f"{name} {subname}")
    return options


def _next_argument(options: dict[str, Any]) -> str:
    """Return the key for the next positional argument: "argument 1", "argument 2" and so on."""
    return f"argument {1 + sum(name.startswith('argument') for name in options)}"


def _choices(parameter: Any) -> Any:
    """Return a parameter's choices. Newer Typer versions use type annotations, older ones Click's types."""
    if hasattr(parameter, "type"):
        return getattr(parameter.type, "choices", None)
    kind = parameter.type_descriptor.annotation
    return get_args(kind) if get_origin(kind) is Literal else list(kind) if isinstance(kind, EnumType) else None


def _describe_option(arity: str, required: bool, choices: Any, default: Any) -> dict[str, Any]:
    spec: dict[str, Any] = {"takes": arity}
    if required:
        spec["required"] = True
    if choices:
        spec["choices"] = [str(getattr(choice, "value", choice)) for choice in choices]
    if default is not None and not isinstance(default, bool) and str(default).startswith(("/etc/", "/opt/", "http")):
        spec["default"] = str(default)
    return spec


# --- Settings --------------------------------------------------------------------------------------------------------


def describe_settings(name: str) -> Iterator[tuple[str, Any]]:
    """Yield each setting's key and default, or "required" if it has none. `[]` marks a list of tables."""
    yield from _setting_keys(importlib.import_module(f"vagus_{name}.config").Config, "")


def _setting_keys(kind: type[msgspec.Struct], prefix: str) -> Iterator[tuple[str, Any]]:
    for field in msgspec.structs.fields(kind):
        key, inner, is_list = prefix + field.encode_name, _struct_type(field.type), get_origin(field.type) is tuple
        if inner is None or is_list:
            default = "required" if field.required else "automatic" if field.default is msgspec.UNSET else field.default
            yield key, msgspec.to_builtins({} if default is msgspec.NODEFAULT else default, enc_hook=str)
        if inner is not None:
            yield from _setting_keys(inner, f"{key}[]." if is_list else f"{key}.")


def _member_types(kind: Any) -> tuple[Any, ...]:
    return get_args(kind) if isinstance(kind, types.UnionType) or get_origin(kind) is tuple else (kind,)


def _struct_type(kind: Any) -> type[msgspec.Struct] | None:
    return next(
        (member for member in _member_types(kind) if isinstance(member, type) and issubclass(member, msgspec.Struct)),
        None,
    )


def check_setting(name: str, example: dict[str, Any], key: str, value: Any) -> str:
    """Run `check-config` on `example` with `key` set to `value`. Return the error, or "" if it passes."""
    import tomli_w

    document: Any = json.loads(json.dumps(example))
    if key:
        *parents, last = key.split(".")
        table = document
        for step in parents:
            is_list = step.endswith("[]")
            table = table.setdefault(step.removesuffix("[]"), [{}] if is_list else {})
            table = table[0] if is_list else table
        table[last] = value
    main = importlib.import_module(f"vagus_{name}.__main__").main
    output = io.StringIO()
    with tempfile.NamedTemporaryFile("w", suffix=".toml") as file:
        file.write(tomli_w.dumps(document))
        file.flush()
        with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
            code = main(["check-config", "--no-files", "--config", file.name])
        return output.getvalue().replace(file.name, "") if code else ""


def accepted_values(name: str, example: dict[str, Any]) -> dict[str, list[Any]]:
    """Return accepted values for each key: the minimum and maximum of a number, and every valid choice."""
    values_by_key: dict[str, list[Any]] = {}

    def try_all(kind: type[msgspec.Struct], prefix: str) -> None:
        for field in msgspec.structs.fields(kind):
            key, inner = prefix + field.encode_name, _struct_type(field.type)
            if inner is not None:
                try_all(inner, f"{key}[]." if get_origin(field.type) is tuple else f"{key}.")
                continue
            values: list[Any] = []
            for part in _member_types(field.type):
                if get_origin(part) is Literal:
                    is_list = get_origin(field.type) is tuple
                    choices = [[candidate] if is_list else candidate for candidate in get_args(part)]
                    values += [candidate for candidate in choices if not check_setting(name, example, key, candidate)]
                elif part is bool:
                    values += [
                        candidate for candidate in (True, False) if not check_setting(name, example, key, candidate)
                    ]
                elif part in (int, float) and get_origin(field.type) is not tuple:
                    values += _extremes(name, example, key, part)
            if values:
                values_by_key[key] = values

    try_all(importlib.import_module(f"vagus_{name}.config").Config, "")
    return values_by_key


def _extremes(name: str, example: dict[str, Any], key: str, kind: type) -> list[Any]:
    """Find a numeric setting's minimum and maximum from the numbers in its out-of-range error."""
    limits = []
    for out_of_range, pick in ((-(10**12), min), (10**12, max)):
        error = check_setting(name, example, key, kind(out_of_range))
        numbers = {
            kind(float(number)) for number in re.findall(r"-?\d+(?:\.\d+)?(?:e[+-]?\d+)?", error.partition(": ")[2])
        }
        valid = (
            [number for number in numbers if not check_setting(name, example, key, number)]
            if error
            else [kind(out_of_range)]
        )
        limits += [pick(valid)] if valid and pick(valid) not in limits else []
    return limits


# --- Routes and metrics ----------------------------------------------------------------------------------------------


def describe_api() -> tuple[dict[str, Any], dict[str, list[str]]]:
    """Return the API's routes with their schemas, and each Prometheus metric with its labels.

    The metrics are collected from a sample fleet that produces every one of them.
    """
    import httpx2
    from prometheus_client.core import GaugeMetricFamily

    from browser import samples
    from contract.api_harness import TOKEN, ApiServer, MemoryOperator
    from vagus_controller.config import PublicStatusConfig

    metrics: dict[str, list[str]] = {}
    original_init = GaugeMetricFamily.__init__

    def record_family(family: Any, name: str, *args: Any, **kwargs: Any) -> None:
        original_init(family, name, *args, **kwargs)
        metrics[name] = sorted(family._labelnames)

    with tempfile.TemporaryDirectory() as folder:
        status = PublicStatusConfig(title="Harbour")
        api_server = ApiServer(Path(folder) / "vagus.db", MemoryOperator(samples.troubled()), public_status=status)
        bearer = {"Authorization": f"Bearer {TOKEN}"}
        with api_server, httpx2.Client(base_url=api_server.url, headers=bearer, timeout=20) as client:
            document = client.get("/api/v1/openapi.json").json()
            with mock.patch.object(GaugeMetricFamily, "__init__", record_family):
                text = client.get("/metrics").text
            metrics = {name: labels for name, labels in metrics.items() if f"# TYPE {name} gauge" in text}
        pages = {
            f"{method} {route.path_format}"
            for route in api_server._app.routes
            for method in getattr(route, "methods", ())
            if method in ("GET", "POST") and not route.path_format.startswith(("/api/", "/static/"))
        }
    routes = {
        f"{method.upper()} {path}": _describe_operation(operation)
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
        if isinstance(operation, dict)
    }
    schemas = {name: _condense_schema(schema) for name, schema in document["components"]["schemas"].items()}
    return {"pages": sorted(pages), "routes": routes, "schemas": schemas}, metrics


def _describe_operation(operation: dict[str, Any]) -> dict[str, Any]:
    summary: dict[str, Any] = {}
    for parameter in operation.get("parameters", []):
        summary.setdefault("parameters", {})[parameter["name"]] = {
            "required": parameter.get("required", False),
            "takes": _condense_schema(parameter["schema"]),
        }
    for body in operation.get("requestBody", {}).get("content", {}).values():
        summary["body"] = _condense_schema(body["schema"])
    for code, response in operation["responses"].items():
        for content in response.get("content", {}).values() if code < "400" else ():
            summary["answer"] = _condense_schema(content["schema"])
    return summary


def _condense_schema(schema: dict[str, Any]) -> Any:
    """Condense a JSON schema and drop its descriptions. A plain type becomes "string", a reference "@Name"."""
    if "$ref" in schema:
        return "@" + schema["$ref"].rpartition("/")[2]
    for key in ("anyOf", "oneOf"):
        if key in schema:
            return {"any": [_condense_schema(subschema) for subschema in schema[key]]}
    if "const" in schema or "enum" in schema:
        return {"words": schema.get("enum", [schema.get("const")])}
    if isinstance(schema.get("type"), list):
        return {"any": [_condense_schema({**schema, "type": subschema}) for subschema in schema["type"]]}
    if "properties" in schema:
        required = schema.get("required", [])
        fields = {
            name + ("" if name in required else "?"): _condense_schema(subschema)
            for name, subschema in schema["properties"].items()
        }
        return {"fields": fields}
    if schema.get("type") == "array":
        items = schema.get("items") or (schema.get("prefixItems") or [{}])[0]
        return {"list": _condense_schema(items)}
    if isinstance(schema.get("additionalProperties"), dict):
        return {"map": _condense_schema(schema["additionalProperties"])}
    bounds = {key: schema[key] for key in ("minimum", "maximum", "minLength", "maxLength", "pattern") if key in schema}
    kind = schema.get("type", "anything")
    return {"is": kind, **bounds} if bounds else kind


# --- Ansible ------------------------------------------------------------------------------------------------------


def describe_ansible(tree: Path) -> dict[str, Any]:
    """Return the playbooks and the specification of every Ansible variable."""
    files = [*sorted((tree / "ansible/roles").glob("*/meta/argument_specs.yml")), tree / "ansible/variables.yml"]
    variables = {
        name: {key: spec[key] for key in ("type", "elements", "required", "choices", "default") if key in spec}
        for file in files
        for entry in yaml.safe_load(file.read_text())["argument_specs"].values()
        for name, spec in (entry.get("options") or {}).items()
    }
    plays = [
        file.name
        for file in sorted((tree / "ansible").glob("*.yml"))
        if isinstance(yaml.safe_load(file.read_text()), list)
    ]
    return {"playbooks": plays, "variables": dict(sorted(variables.items()))}


# --- Writing a readable file -----------------------------------------------------------------------------------------


def format_json(value: Any, depth: int = 3) -> str:
    """Format `value` as JSON with one line per key, down to `depth` levels."""
    if depth == 0 or not isinstance(value, dict) or not value:
        return json.dumps(value, ensure_ascii=False)
    lines = (f"{json.dumps(key, ensure_ascii=False)}: {format_json(child, depth - 1)}" for key, child in value.items())
    return "{\n" + ",\n".join(lines) + "\n}"


def record(version: str, tree: Path = REPOSITORY) -> None:
    interface = describe_surface(tree)
    interface["examples"] = {}
    interface["accepted"] = {}
    for name in PROGRAMS:
        example = tomllib.loads((tree / f"{name}/vagus_{name}/examples/{name}.toml").read_text())
        for table, extra in EXTRA_SETTINGS[name].items():
            example[table] = {**example.get(table, {}), **extra} if isinstance(extra, dict) else extra
        assert not (error := check_setting(name, example, "", None)), error
        interface["examples"][name] = example
        interface["accepted"][name] = accepted_values(name, example)
    (SURFACE / f"{version}.json").write_text(format_json(interface) + "\n")


if __name__ == "__main__":
    record(sys.argv[1], *map(Path, sys.argv[2:]))
