"""Enforces the rules of docs/architecture.md. Each ban states its reason, and a new exception needs one too."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

import pytest

from sources import REPOSITORY, parsed

PACKAGES = {
    "vagus_protocol": REPOSITORY / "protocol",
    "vagus_runtime": REPOSITORY / "runtime",
    "vagus_agent": REPOSITORY / "agent",
    "vagus_controller": REPOSITORY / "controller",
    "vagus_install": REPOSITORY / "install",
    "vagus_demo": REPOSITORY / "demo",
}


class Import(NamedTuple):
    """An import of `module` by `importer`, both as dotted names.

    `lazy` is true for an import inside a function or under `TYPE_CHECKING`.
    """

    importer: str
    module: str
    line: int
    lazy: bool

    def __str__(self) -> str:
        return f"{self.importer}:{self.line} imports {self.module}"


def sources() -> dict[str, Path]:
    """Map the dotted name of every module in the packages to its file."""
    return {
        ".".join(file.relative_to(root).with_suffix("").parts).removesuffix(".__init__"): file
        for package, root in PACKAGES.items()
        for file in sorted((root / package).rglob("*.py"))
    }


@cache
def trees() -> dict[str, ast.Module]:
    return {module: parsed(file) for module, file in sources().items()}


@cache
def imports() -> list[Import]:
    return [each for importer, code in trees().items() for each in _imports(importer, code, lazy=False)]


def _imports(importer: str, node: ast.AST, *, lazy: bool) -> Iterator[Import]:
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.Import):
            for alias in child.names:
                yield Import(importer, alias.name, child.lineno, lazy)
        elif isinstance(child, ast.ImportFrom):
            assert child.module, f"{importer}:{child.lineno}: a relative import; write it in full"
            yield Import(importer, child.module, child.lineno, lazy)
            for alias in child.names:
                yield Import(importer, f"{child.module}.{alias.name}", child.lineno, lazy)
        elif not isinstance(child, ast.expr):
            for_types = isinstance(child, ast.If) and ast.unparse(child.test).endswith("TYPE_CHECKING")
            inner = lazy or for_types or isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef)
            yield from _imports(importer, child, lazy=inner)


def is_in(module: str, package: str) -> bool:
    return module == package or module.startswith(package + ".")


# Each ban has the importing package, the modules it must not import, the reason, and the exempt importers.
BANS: list[tuple[str, tuple[str, ...], str, tuple[str, ...]]] = [
    ("vagus_agent", ("vagus_controller",), "a node must run, and be tested, without any brain", ()),
    ("vagus_controller", ("vagus_agent",), "what both need is the contract: it belongs to vagus_protocol", ()),
    ("vagus_protocol", ("vagus_agent", "vagus_controller", "vagus_runtime"), "the contract depends on nobody", ()),
    (
        "vagus_install",
        ("vagus_agent", "vagus_controller"),
        "it sets up machines that have neither yet",
        ("vagus_controller.joining.provision", "vagus_controller.maintenance.setup"),
    ),
    ("vagus_agent", ("vagus_install",), "a running agent installs nothing", ("vagus_agent.__main__",)),
    ("vagus_runtime", ("vagus_agent", "vagus_controller"), "it serves both daemons and knows neither", ()),
    (
        "vagus_demo",
        ("vagus_agent", "vagus_controller"),
        "it starts the programs as a person does, by their command lines and settings files",
        (),
    ),
    *(
        (package, ("vagus_demo",), "the product knows nothing of its demo", ())
        for package in ("vagus_protocol", "vagus_runtime", "vagus_agent", "vagus_controller")
    ),
    (
        "vagus_runtime",
        ("vagus_protocol.messages", "vagus_protocol.signing", "vagus_protocol.codec"),
        "it knows the machine, not the messages",
        (),
    ),
    (
        "vagus_agent",
        ("vagus_agent.daemon",),
        "data moves from the edges to the daemon; an edge that reaches back is in the wrong place",
        ("vagus_agent.__main__",),
    ),
    ("vagus_controller", ("vagus_controller.daemon",), "as in the agent", ("vagus_controller.__main__",)),
    (
        "vagus_agent",
        ("vagus_agent.uplink.client",),
        "steering and probing must work without any broker",
        ("vagus_agent.daemon", "vagus_agent.diagnostics.broker_check"),
    ),
    *(
        (f"vagus_controller.core.detect.{name}", ("vagus_controller.text",), "a link is judged by facts alone", ())
        for name in ("judgement", "link_judge", "ends", "impairments", "reading")
    ),
    ("vagus_agent.collectors", ("vagus_agent.net",), "probes observe; only steering writes", ()),
    (
        "vagus_agent",
        ("etcd3", "grpc"),
        "18 MB that a node without etcd must not pay; etcd3's pin stays behind one module",
        ("vagus_agent.collectors.etcd",),
    ),
    (
        "vagus_agent",
        ("pyroute2",),
        "one writer of routes; its import costs more than the rest of the agent",
        (
            "vagus_agent.kernel.routes",
            "vagus_agent.kernel.conntrack",
        ),
    ),
    ("vagus_agent", ("paho",), "one place knows the MQTT library", ("vagus_agent.uplink.client",)),
    (
        "vagus_agent",
        ("psutil",),
        "one place knows how the machine is asked",
        ("vagus_agent.collectors.system", "vagus_agent.diagnostics.facts"),
    ),
    (
        "vagus_agent",
        ("sqlite3", "sqlalchemy", "litestar", "uvicorn", "httpx", "typer", "rich", "requests", "urllib.request"),
        "the agent is small: 36 MB on a Pi",
        (),
    ),
    (
        "vagus_agent",
        ("subprocess",),
        "a node at load 25 must not fork to save itself; netlink and /proc tell all (facts only explain, rarely; the "
        "tunnel starts wireguard-go; an upgrade is a command of its own)",
        ("vagus_agent.diagnostics.facts", "vagus_agent.wireguard.interface", "vagus_agent.upgrade"),
    ),
    (
        "vagus_agent",
        ("vagus_agent.upgrade",),
        "it runs as root; the running agent must have no way to install anything",
        ("vagus_agent.upgrade", "vagus_agent.__main__"),
    ),
    ("vagus_controller", ("etcd3", "grpc", "pyroute2"), "only agents touch etcd and the kernel", ()),
    ("vagus_controller", ("paho",), "one place knows the MQTT library", ("vagus_controller.mqtt.client",)),
    (
        "vagus_controller",
        ("sqlalchemy",),
        "one place knows the database",
        (
            "vagus_controller.history.database",
            "vagus_controller.history.store",
            "vagus_controller.history.journals",
            "vagus_controller.history.archive",
            "vagus_controller.settings.loader",
        ),
    ),
    (
        "vagus_controller",
        ("litestar", "uvicorn"),
        "the framework ends at the API's edge",
        ("vagus_controller.api",),
    ),
    (
        "vagus_controller",
        ("authlib", "joserfc", "httpx2"),
        "an extra: who has no OpenID provider installs no cryptography",
        ("vagus_controller.api.oidc",),
    ),
    (
        "vagus_controller",
        ("argon2",),
        "one place knows how passwords are kept",
        ("vagus_controller.accounts.passwords",),
    ),
    (
        "vagus_controller.accounts",
        ("vagus_controller.core", "vagus_controller.api", "vagus_controller.history.store"),
        "who may come in knows nothing of the fleet, HTTP or the database",
        (),
    ),
    (
        "vagus_controller",
        ("typer", "rich"),
        "vagusctl speaks to the API only, as any other client",
        ("vagus_controller.ctl",),
    ),
    (
        "vagus_controller",
        ("httpx",),
        "nothing else waits for a web server",
        ("vagus_controller.ctl", "vagus_controller.notify.heartbeat"),
    ),
    ("vagus_controller", ("apprise",), "one place knows how people are told", ("vagus_controller.notify.sender",)),
    (
        "vagus_controller.ctl",
        (
            "vagus_controller.daemon",
            "vagus_controller.history.store",
            "vagus_controller.core",
            "vagus_controller.mqtt.client",
        ),
        "vagusctl speaks to the API only, as any other client",
        (),
    ),
]


@pytest.mark.parametrize(("importers", "banned", "reason", "exempt"), BANS, ids=lambda part: str(part)[:50])
def test_no_module_imports_what_the_architecture_bans(
    importers: str, banned: tuple[str, ...], reason: str, exempt: tuple[str, ...]
) -> None:
    found = [
        str(each)
        for each in imports()
        if is_in(each.importer, importers)
        and any(is_in(each.module, module) for module in banned)
        and not any(is_in(each.importer, module) for module in exempt)
    ]
    assert not found, f"{reason}: " + "; ".join(found)


# The modules that do no I/O, read no clock and use no randomness. This is an allow list, so that every new import gets
# a review.
_PURE = frozenset(
    {
        *(
            "__future__",
            "abc",
            "array",
            "base64",
            "bisect",
            "calendar",
            "collections",
            "contextlib",
            "dataclasses",
            "enum",
            "functools",
            "hashlib",
        ),
        *("heapq", "hmac", "ipaddress", "itertools", "math", "msgspec", "operator", "re", "statistics", "struct"),
        "typing",
        "unicodedata",
        "zlib",
    }
)
_DECIDING = (
    "vagus_protocol",
    "vagus_controller.core",
    "vagus_controller.config",
    "vagus_controller.models.records",
    "vagus_controller.text",
    "vagus_controller.models.durations",
    "vagus_controller.models.hours",
    "vagus_controller.models.names",
)
_SHOWING = (*_DECIDING, "vagus_controller.models.views")
_WIREGUARD = tuple(f"vagus_agent.wireguard.{name}" for name in ("endpoints", "peers", "mesh", "replay"))
_CLUSTER = tuple(f"vagus_agent.cluster.{name}" for name in ("pods", "plan", "proof", "findings"))
_NETFILTER = tuple(f"vagus_agent.netfilter.{name}" for name in ("trace", "masquerade", "forwarding"))
_PLANNING = tuple(f"vagus_install.{name}" for name in ("machine", "names", "toml_text", "settings", "plans"))
PURE_PACKAGES = {
    **dict.fromkeys(_PLANNING, ("json", "tomllib", *_PLANNING)),
    **dict.fromkeys(_CLUSTER, ("vagus_protocol", "vagus_agent.config", "vagus_agent.core", *_CLUSTER)),
    **dict.fromkeys(_NETFILTER, ("vagus_agent.config", *_NETFILTER)),
    "vagus_agent.unprotected.peers": ("vagus_protocol", "vagus_agent.config"),
    "vagus_agent.unprotected.findings": ("vagus_protocol", "vagus_agent.config", "vagus_agent.core"),
    "vagus_agent.ports.proof": ("vagus_protocol",),
    "vagus_agent.ports.firewall": ("vagus_protocol",),
    "vagus_agent.ports.findings": ("vagus_protocol", "vagus_agent.core"),
    "vagus_protocol": ("vagus_protocol",),
    "vagus_agent.core": ("vagus_protocol", "vagus_agent.core", "vagus_agent.config", *_WIREGUARD),
    **dict.fromkeys(_WIREGUARD, ("vagus_protocol", "vagus_agent.config", *_WIREGUARD)),
    "vagus_controller.accounts.model": ("vagus_controller.models.records", "vagus_controller.models.views"),
    "vagus_controller.accounts.throttle": (),
    "vagus_controller.accounts.sessions": ("vagus_controller.accounts.model",),
    "vagus_controller.core": _DECIDING,
    "vagus_controller.models.records": (),
    "vagus_controller.text": _DECIDING,
    "vagus_controller.models.views": _SHOWING,
    "vagus_controller.settings.additions": _SHOWING,
    "vagus_controller.settings.toml_export": (*_SHOWING, "vagus_controller.settings.additions"),
    "vagus_controller.settings.reload": _DECIDING,
    "vagus_controller.history.figures": ("vagus_protocol",),
    "vagus_controller.history.rollup": (),
    "vagus_controller.history.charts": (
        "vagus_protocol.metrics",
        *(f"vagus_controller.history.{name}" for name in ("chart_views", "figures", "rollup")),
    ),
    "vagus_controller.models.durations": (),
    # The time zone database is a constant table, and `datetime` only converts a given moment.
    "vagus_controller.models.hours": ("vagus_controller.models.names", "datetime", "zoneinfo"),
    "vagus_controller.upgrade.health_gate": (),
    "vagus_controller.models.names": (),
}


@pytest.mark.parametrize("package", PURE_PACKAGES)
def test_core_packages_import_only_pure_modules(package: str) -> None:
    """Decisions must depend only on state, observations and `now`, so that a test can replay any failure."""
    allowed = PURE_PACKAGES[package]
    found = [
        str(each)
        for each in imports()
        if is_in(each.importer, package)
        and each.module.split(".")[0] not in _PURE
        and not any(is_in(each.module, part) for part in allowed)
        # `from vagus_agent import config` also counts as an import of `vagus_agent`, so allow parent packages.
        and not any(part.startswith(each.module + ".") for part in allowed)
    ]
    assert not found, "only pure modules are allowed here: " + "; ".join(found)


# The packages of the controller's core, in order from reports to actions. Each may import only earlier ones.
_DECIDES = ("fleet", "detect", "failover", "moves", "leader")
CORE = {name: _DECIDES[:turn] for turn, name in enumerate(_DECIDES)}
CORE["incidents"] = _DECIDES[:3]


def test_controller_core_packages_import_only_earlier_layers() -> None:
    core = "vagus_controller.core"
    assert {path.name for path in (PACKAGES["vagus_controller"] / "vagus_controller/core").glob("[a-z]*/")} == set(CORE)
    found = [
        str(each)
        for each in imports()
        for name, before in CORE.items()
        if is_in(each.importer, f"{core}.{name}")
        and any(is_in(each.module, f"{core}.{other}") for other in CORE if other not in (name, *before))
    ]
    assert not found


LAZY = ("etcd3", "grpc", "pyroute2", "apprise")


def test_heavy_libraries_are_imported_lazily() -> None:
    found = [str(each) for each in imports() if any(is_in(each.module, heavy) for heavy in LAZY) and not each.lazy]
    assert not found, "these cost 18 and 20 MB, or are an extra, and must load only where they are used: " + "; ".join(
        found
    )


@pytest.mark.parametrize("module", ["vagus_agent.daemon", "vagus_agent.__main__"])
def test_importing_the_agent_loads_no_heavy_library(module: str) -> None:
    program = f"import sys, {module}; print(*sys.modules)"
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 0, result.stderr
    loaded = set(result.stdout.split())
    assert {"vagus_agent", "msgspec"} <= loaded
    assert not loaded & {*LAZY, "google.protobuf", "sqlite3", "sqlalchemy", "litestar", "difflib", "unittest"}


# Every way to read the wall clock. A Pi has no clock battery, so its clock jumps at boot and no decision may depend on
# it.
_WALL_CLOCK = {"time.time", "time.time_ns", "time.CLOCK_REALTIME", "datetime.now", "datetime.utcnow", "datetime.today"}
WALL_CLOCK_FOR = {
    "vagus_agent.links.udp": "the age of a kernel receive timestamp, which has no monotonic form",
    "vagus_agent.diagnostics.facts": "WireGuard tells its last handshake as a date; it only explains a link that is dead",
    "vagus_runtime.certificates": "a certificate ends at a date; only the seconds left travel, for display",
    "vagus_agent.collectors.clock": "that it jumped is told, for display",
    "vagus_agent.overlay.localapi": "Tailscale tells key expiry as a date; only the seconds left travel, for display",
    "vagus_controller.clock.timekeeper": "it judges the wall clock, and gives all others the time",
    "vagus_controller.history.event_log": "`at` of what is stored",
    "vagus_controller.history.incident_service": "`at` of what is stored, and quiet hours",
    "vagus_controller.notify.dispatcher": "display",
    "vagus_controller.history.store": "retention by age, which must outlive restarts",
    "vagus_controller.history.journals": "numbers that only ever grow",
    "vagus_controller.api": "display",
    "vagus_controller.accounts.access": "when a session or token ends must outlive restarts",
    "vagus_controller.accounts.console": "display",
    "vagus_controller.ctl": "display",
}


def test_no_decision_reads_the_wall_clock() -> None:
    found = []
    for module, code in trees().items():
        if any(is_in(module, allowed) for allowed in WALL_CLOCK_FOR):
            continue
        for node in ast.walk(code):
            if isinstance(node, ast.Attribute) and ".".join(ast.unparse(node).split(".")[-2:]) in _WALL_CLOCK:
                found.append(f"{module}:{node.lineno}: {ast.unparse(node)}")
            if isinstance(node, ast.ImportFrom) and node.module == "time":
                found += [f"{module}:{node.lineno}" for alias in node.names if f"time.{alias.name}" in _WALL_CLOCK]
    assert not found, "node clocks jump; use the monotonic `now`: " + "; ".join(found)


# The names of variables that hold human-readable text, and the methods that parse or search text.
_SENTENCES = {"reason", "brief", "evidence", "title", "why", "doubts", "did", "said", "remedy"}
_READS = {
    *("partition", "rpartition", "split", "rsplit", "splitlines", "startswith", "endswith", "find", "index", "count"),
    *("removeprefix", "removesuffix", "replace", "search", "match", "fullmatch", "findall", "finditer", "sub"),
}
READS_FOR = {
    "vagus_controller.core.detect.quorum.members:_absence_in_words": "agents of release 0.1 send no code",
}


def readings(code: ast.AST) -> Iterator[tuple[str, int, str]]:
    """Yield (function, line, code) for each place that parses or compares human-readable text."""

    def holds(node: ast.AST) -> bool:
        name = node.attr if isinstance(node, ast.Attribute) else node.id if isinstance(node, ast.Name) else ""
        return name in _SENTENCES

    for function in ast.walk(code):
        if not isinstance(function, ast.FunctionDef):
            continue
        for node in ast.walk(function):
            found = False
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in _READS:
                found = any(map(holds, (node.func.value, *node.args)))
            elif isinstance(node, ast.Compare):
                sides = (node.left, *node.comparators)
                words = any(
                    (isinstance(side, ast.Constant) and isinstance(side.value, str) and side.value)
                    or (isinstance(side, ast.Name) and side.id.isupper())
                    for side in sides
                )
                found = words and any(map(holds, sides))
            if found:
                yield function.name, node.lineno, ast.unparse(node)


def test_controller_never_parses_human_readable_text() -> None:
    """Rewording a message must not change who is paged, so decide by state and facts, and render text last."""
    found, needed = [], set()
    for module, tree in trees().items():
        if not any(is_in(module, f"vagus_controller.{name}") for name in ("core", "text", "views")):
            continue
        for function, line, code in readings(tree):
            if f"{module}:{function}" in READS_FOR:
                needed.add(f"{module}:{function}")
            else:
                found.append(f"{module}:{line}: {code}")
    assert not found, "give the verdict a fact instead: " + "; ".join(found)
    assert needed == READS_FOR.keys(), "an exception that nobody uses"


def _strings(code: ast.AST) -> Iterator[ast.Constant]:
    """Yield all string literals except docstrings and the messages of `assert` and `ValueError`."""
    match code:
        case ast.Expr(ast.Constant()) | ast.Assert() | ast.Raise(ast.Call(ast.Name("ValueError"))):
            return
        case ast.Constant(str()):
            yield code
    for child in ast.iter_child_nodes(code):
        yield from _strings(child)


def codes(code: ast.AST) -> Iterator[str]:
    """Yield the string values of `Literal` types and enums."""
    for node in ast.walk(code):
        match node:
            case ast.Subscript(ast.Name("Literal")):
                yield from (each.value for each in _strings(node))
            case ast.ClassDef(bases=[ast.Name("Enum" | "StrEnum")]):
                yield from (each.value for line in node.body if isinstance(line, ast.Assign) for each in _strings(line))


def prose(code: ast.AST, known: set[str]) -> list[ast.Constant]:
    """Return the string literals that contain a letter and a space, except the `known` codes."""
    return [
        each
        for each in _strings(code)
        if " " in each.value and re.search("[A-Za-z]", each.value) and each.value not in known
    ]


def test_controller_core_contains_no_human_readable_text() -> None:
    core = {module: tree for module, tree in trees().items() if is_in(module, "vagus_controller.core")}
    known = {code for tree in (*core.values(), trees()["vagus_controller.models.records"]) for code in codes(tree)}
    found = [f"{module}:{each.lineno}: {each.value!r}" for module, tree in core.items() for each in prose(tree, known)]
    assert not found, "return facts, and render them in vagus_controller.text: " + "; ".join(found)


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("x = 'it is down'", ["it is down"]),
        ("log(f'lost: {x}')", ["lost: "]),
        ("raise Refused('not now')", ["not now"]),
        ("class A(StrEnum):\n B = 'cut off'\n def f(): return 'no code'", ["no code"]),
        ("A = Literal['on trial']; x = 'on trial'", []),
        ("'A docstring.'; assert x, 'a bug'; raise ValueError('a bug')", []),
        ("x = 'word', f'{a}: {b:.0f}'", []),
    ],
)
def test_prose_scanner_distinguishes_sentences_from_codes(source: str, expected: list[str]) -> None:
    tree = ast.parse(source)
    assert [each.value for each in prose(tree, set(codes(tree)))] == expected


def test_every_exemption_from_an_import_ban_is_still_used() -> None:
    """An unused exemption would let a banned import return unnoticed."""
    unused = [
        f"{module} does not import {' or '.join(banned)}"
        for _, banned, _, exempt in BANS
        for module in exempt
        if not any(is_in(each.importer, module) and is_in(each.module, name) for each in imports() for name in banned)
    ]
    assert not unused


def test_architecture_scanners_detect_known_violations() -> None:
    """A scanner that finds nothing would pass forever, so run each one on code with known violations."""
    code = "import a.b\nfrom c import d\ndef f():\n    import e\nif TYPE_CHECKING:\n    from g import h\n"
    reading = "def f(a, reason):\n a.reason.partition(';')\n X.search(reason)\n 'x' in a.why\n a.reason == _WELL\n"
    assert [line for _, line, _ in readings(ast.parse(reading))] == [2, 3, 4, 5]
    found = {(each.module, each.lazy) for each in _imports("x", ast.parse(code), lazy=False)}
    assert found == {
        ("a.b", False),
        ("c", False),
        ("c.d", False),
        ("e", True),
        ("g", True),
        ("g.h", True),
    }
