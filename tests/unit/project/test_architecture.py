"""Enforces the rules of docs/contributing/architecture.md. Give a reason for each ban and each exemption."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

import pytest

from support.sources import PACKAGES, REPOSITORY, parsed, walk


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


@cache
def sources() -> dict[str, Path]:
    """Map the dotted name of every module in the packages to its file."""
    return {
        ".".join(file.relative_to(package.parent).with_suffix("").parts).removesuffix(".__init__"): file
        for package in PACKAGES.values()
        for file in sorted(package.rglob("*.py"))
    }


@cache
def trees() -> dict[str, ast.Module]:
    return {module: parsed(file) for module, file in sources().items()}


@cache
def imports() -> list[Import]:
    return [imported for importer, code in trees().items() for imported in _imports(importer, code, lazy=False)]


@cache
def imports_by_importer() -> dict[str, list[Import]]:
    grouped = defaultdict(list)
    for statement in imports():
        grouped[statement.importer].append(statement)
    return grouped


def imports_in(package: str) -> list[Import]:
    return [item for importer, items in imports_by_importer().items() if is_in(importer, package) for item in items]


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


def within(package: str, names: str) -> tuple[str, ...]:
    """Return the dotted names of the space-separated modules `names` of `package`."""
    return tuple(f"{package}.{name}" for name in names.split())


AGENT, CONTROLLER = "vagus_agent", "vagus_controller"

# The parts of each package, from the lowest layer to the highest. A part may import only the parts before it.
LAYERS = {
    AGENT: "config base collectors workloads usage upkeep overlay names links repair failover uplink diagnostics "
    "loop upgrade daemon __main__",
    f"{AGENT}.base": "component schedule settings kernel",
    f"{AGENT}.failover": "wireguard routing netfilter access ports copies resend cluster unprotected selection",
    f"{AGENT}.loop": "core shell",
    f"{AGENT}.loop.shell": "need news peers context collectors routes session tunnels link_reporter traffic_poller "
    "network monitored failover ping_sockets driver reporter doctor_socket",
    CONTROLLER: "models config core views storage history clock notify mqtt accounts upgrade settings joining "
    "checks recovery api ctl maintenance daemon __main__",
    f"{CONTROLLER}.core": "clock downtime skipping fleet detect outbox failover moves repair checks leader assessment "
    "absence incidents notifications state engine_text engine commands_text commands survival",
    f"{CONTROLLER}.core.detect": "subject verdict thresholds store certificates liveness machine quorum load link "
    "kubernetes",
}


@cache
def part_of(module: str, package: str) -> str:
    """Return the name of the direct child of `package` that contains `module`, or "" if there is none."""
    return module.removeprefix(f"{package}.").split(".")[0] if module.startswith(f"{package}.") else ""


@pytest.mark.parametrize("package", LAYERS)
def test_every_part_of_a_package_has_a_layer(package: str) -> None:
    assert {part_of(module, package) for module in sources()} - {""} == set(LAYERS[package].split())


@pytest.mark.parametrize("package", LAYERS)
def test_packages_import_only_lower_layers(package: str) -> None:
    """This rules out import cycles between packages. Imports in functions and under `TYPE_CHECKING` count too."""
    level = {part: index for index, part in enumerate(LAYERS[package].split())}
    found = [
        str(statement)
        for statement in imports()
        if level.get(part_of(statement.module, package), -1)
        > level.get(part_of(statement.importer, package), len(level))
    ]
    assert not found, "move the shared code to a lower layer: " + "; ".join(found)


def test_no_modules_import_each_other() -> None:
    """Imports in functions and under `TYPE_CHECKING` count too."""
    edges = {(each.importer, each.module) for each in imports() if each.module in sources()}
    assert [(a, b) for a, b in sorted(edges) if a < b and (b, a) in edges and not is_in(b, a)] == []


@pytest.mark.parametrize("program", [AGENT, CONTROLLER])
def test_only_entry_points_and_config_are_top_level_modules(program: str) -> None:
    modules = {file.name for file in PACKAGES[program].glob("*.py")}
    assert modules == {"__init__.py", "__main__.py", "config.py", "daemon.py"}


# The agent's modules that units and scripts name. After an upgrade or a rollback, such a unit or script may come from
# another release.
FIXED_PATHS = (
    *within(AGENT, "daemon collectors.etcd names.updater names.remove overlay.netmap_helper"),
    *within(AGENT, "repair.program workloads.helper upkeep.smart_helper upkeep.reboot"),
    *within(f"{AGENT}.diagnostics", "blocked_ports saved_firewall upgrade_steps"),
)


def test_modules_that_other_releases_name_keep_their_paths() -> None:
    assert set(FIXED_PATHS) <= sources().keys()


@pytest.mark.parametrize("program", [AGENT, CONTROLLER, "vagus_install"])
def test_class_names_are_unique_within_a_program(program: str) -> None:
    modules_by_name = defaultdict(list)
    for module, tree in trees().items():
        if any(is_in(module, package) for package in (program, "vagus_protocol", "vagus_faults", "vagus_runtime")):
            for node in walk(tree):
                if isinstance(node, ast.ClassDef):
                    modules_by_name[node.name.lstrip("_")].append(module)
    assert {name: modules for name, modules in modules_by_name.items() if len(modules) > 1} == {}


def test_lab_and_benchmarks_do_not_import_tests() -> None:
    tests = REPOSITORY / "tests"
    test_modules = {path.stem for folder in (tests, tests / "ansible") for path in folder.iterdir()}
    found = [
        str(statement)
        for folder in ("lab", "bench")
        for file in (REPOSITORY / folder).rglob("*.py")
        for statement in _imports(str(file.relative_to(REPOSITORY)), parsed(file), lazy=False)
        if statement.module.split(".")[0] in test_modules
    ]
    assert not found, "move the shared code to lab/: " + "; ".join(found)


# Each ban has the importing package, the modules it must not import, the reason, and the exempt importers.
BANS: list[tuple[str, tuple[str, ...], str, tuple[str, ...]]] = [
    (AGENT, (CONTROLLER,), "a node must run without the controller's code", ()),
    (CONTROLLER, (AGENT,), "code that both programs need belongs in common/", ()),
    ("vagus_protocol", (AGENT, CONTROLLER, "vagus_runtime", "vagus_faults"), "it depends on no other package", ()),
    ("vagus_faults", (AGENT, CONTROLLER, "vagus_runtime"), "the table of faults reads only messages", ()),
    ("vagus_install", (AGENT, CONTROLLER), "the installer runs on machines that have neither program yet", ()),
    (AGENT, ("vagus_install",), "a running agent installs nothing", within(AGENT, "__main__")),
    ("vagus_runtime", (AGENT, CONTROLLER), "the runtime is shared by both programs", ()),
    ("vagus_demo", (AGENT, CONTROLLER), "the demo uses only command lines and settings files, as a user does", ()),
    *(
        (package, ("vagus_demo", "vagus_lab"), "the product does not depend on its demo or the lab", ())
        for package in PACKAGES
        if package != "vagus_demo"
    ),
    (
        "vagus_runtime",
        within("vagus_protocol", "messages signing codec"),
        "the runtime deals with the operating system, not with messages",
        (),
    ),
    (
        AGENT,
        (f"{AGENT}.uplink.client", "vagus_runtime.mqtt"),
        "routing and probing must work without a broker",
        within(AGENT, "loop.shell.session uplink diagnostics.broker_check"),
    ),
    *(
        (module, within(CONTROLLER, "core.detect.link.text"), "a link's status depends on facts, not on text", ())
        for module in within(f"{CONTROLLER}.core.detect.link", "status evaluation ends impairments reading")
    ),
    (
        AGENT,
        ("vagus_faults",),
        "only the doctor needs the table of faults, and the running agent saves its memory",
        within(AGENT, "diagnostics.machine.faults diagnostics.machine.snapshot"),
    ),
    # A ping check uses `kernel.ping`, which changes nothing.
    (
        f"{AGENT}.collectors",
        within(AGENT, "base.kernel"),
        "collectors only observe, and never change the network",
        within(AGENT, "collectors.checks.datagrams"),
    ),
    (
        AGENT,
        within(AGENT, "failover"),
        "a node that is only monitored loads none of it",
        within(AGENT, "failover loop.shell.failover loop.shell.tunnels daemon __main__ diagnostics"),
    ),
    (AGENT, ("etcd3", "grpc"), "they use 18 MB, which a node without etcd saves", within(AGENT, "collectors.etcd")),
    (
        AGENT,
        ("pyroute2",),
        "importing it costs more than the rest of the agent",
        within(AGENT, "base.kernel.rules base.kernel.route_socket"),
    ),
    ("vagus_runtime", ("paho",), "one module opens MQTT connections", ("vagus_runtime.mqtt",)),
    (
        AGENT,
        ("paho",),
        "only the session loop uses the MQTT library",
        within(AGENT, "uplink.client"),
    ),
    (
        AGENT,
        ("psutil",),
        "few modules depend on psutil",
        within(AGENT, "collectors.system collectors.unwatched base.kernel.host diagnostics.facts"),
    ),
    (
        AGENT,
        ("sqlite3", "sqlalchemy", "litestar", "uvicorn", "httpx2", "typer", "rich", "requests"),
        "the agent must stay small enough for a Pi",
        (),
    ),
    (
        AGENT,
        ("urllib.request", "w3lib"),
        "each takes over 1 MB, which only a check with a cookie or a text needs",
        within(AGENT, "collectors.checks.page"),
    ),
    (
        AGENT,
        ("dns",),
        "dnspython takes 5 MB, which a node without a DNS check saves",
        within(AGENT, "collectors.checks.records repair.root.line"),
    ),
    (
        AGENT,
        ("subprocess",),
        "an overloaded node must be able to fail over without starting a process",
        within(AGENT, "base.kernel.host failover.wireguard.interface diagnostics.machine.reading")
        + within(AGENT, "upgrade repair.root.unit workloads.helper upkeep.smart_helper")
        # Only systemd can evaluate a timer's calendar. That happens in a thread, and no route waits for it.
        + within(AGENT, "collectors.timer_reading"),
    ),
    (AGENT, within(AGENT, "workloads.helper"), "the running agent never talks to Docker or Podman", ()),
    (
        AGENT,
        within(AGENT, "repair.root repair.program"),
        "the running agent only asks for a restart of tailscaled, and the root program decides",
        within(AGENT, "repair.program repair.root"),
    ),
    (
        AGENT,
        within(AGENT, "upgrade"),
        "upgrades run as root, and the running agent must have no way to install anything",
        within(AGENT, "upgrade __main__"),
    ),
    *(
        (package, within(CONTROLLER, "core.engine"), "they get the `ControllerState` and the `Commands`", ())
        for package in within(CONTROLLER, "views api")
    ),
    (CONTROLLER, ("etcd3", "grpc", "pyroute2"), "only agents access etcd and the kernel", ()),
    (CONTROLLER, ("paho",), "only the session loop uses the MQTT library", within(CONTROLLER, "mqtt.client")),
    (
        CONTROLLER,
        ("sqlalchemy",),
        "only the storage modules access the database",
        within(CONTROLLER, "history.database history.store history.journals history.archive settings.loader")
        + within(CONTROLLER, "history.chart_tables history.usage_archive"),
    ),
    (CONTROLLER, ("litestar", "uvicorn"), "only the API depends on the web framework", within(CONTROLLER, "api")),
    (
        CONTROLLER,
        ("authlib", "joserfc"),
        "they are an extra, which only users of OpenID Connect install",
        within(CONTROLLER, "api.oidc"),
    ),
    (CONTROLLER, ("argon2",), "one module hashes passwords", within(CONTROLLER, "accounts.passwords")),
    (
        f"{CONTROLLER}.accounts",
        within(CONTROLLER, "core history.store"),
        "authentication is independent of the fleet and the database",
        (),
    ),
    (CONTROLLER, ("typer", "rich"), "only vagusctl needs them", within(CONTROLLER, "ctl")),
    (
        CONTROLLER,
        ("httpx2",),
        "no other module waits for a web server",
        within(CONTROLLER, "ctl notify.heartbeat api.oidc"),
    ),
    (CONTROLLER, ("httpx",), "vagus uses httpx2; httpx is installed only because Litestar requires it", ()),
    (CONTROLLER, ("apprise",), "one module wraps the notification library", within(CONTROLLER, "notify.sender")),
    (
        f"{CONTROLLER}.ctl",
        within(CONTROLLER, "core views history mqtt"),
        "vagusctl uses only the API, like any other client",
        (),
    ),
    (
        f"{CONTROLLER}.upgrade.health_gate",
        (*PACKAGES, "msgspec"),
        "Ansible copies this module to a host and runs it alone",
        (),
    ),
]


@pytest.mark.parametrize(("importers", "banned", "reason", "exempt"), BANS, ids=lambda part: str(part)[:50])
def test_no_module_imports_what_the_architecture_bans(
    importers: str, banned: tuple[str, ...], reason: str, exempt: tuple[str, ...]
) -> None:
    violations = [
        str(imported)
        for imported in imports()
        if is_in(imported.importer, importers)
        and any(is_in(imported.module, module) for module in banned)
        and not any(is_in(imported.importer, module) for module in exempt)
    ]
    assert not violations, f"{reason}: " + "; ".join(violations)


# The library modules that do no I/O, read no clock and use no randomness. This is an allow list, so that every new
# import gets a review.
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
            "copy",
            "dataclasses",
            "enum",
            "functools",
            "hashlib",
        ),
        *("heapq", "hmac", "ipaddress", "itertools", "math", "msgspec", "operator", "re", "statistics", "struct"),
        *("fnmatch", "posixpath", "shlex"),
        "typing",
        "unicodedata",
        "zlib",
    }
)
# The modules and packages of vagus that must be free of I/O, clocks and randomness. They may import only each other and
# the libraries in `_PURE`.
PURE_MODULES = (
    "vagus_protocol",
    "vagus_faults",
    *within("vagus_runtime", "rate_limit config reload"),
    *within("vagus_install", "machine names toml_text settings plans"),
    *within(AGENT, "config base.kernel.entries collectors.clock_jumps"),
    *within(f"{AGENT}.base.settings", "fleet paths reload wireguard_key"),
    *within(f"{AGENT}.overlay", "checks devices ranges mtu firewall_text peer_list policy"),
    *within(f"{AGENT}.overlay", "access_state chains former_addresses refused_probes"),
    f"{AGENT}.failover.access.plan",
    *within(f"{AGENT}.links", "assigned.fencing assigned.follower assigned.state local_addresses pods.pods pods.proof"),
    *within(f"{AGENT}.links", "routes.lookup tunnels"),
    *within(AGENT, "names.hosts uplink.subnets failover.unprotected.tailnet"),
    *within(f"{AGENT}.collectors", "mounts restarts unit_lists"),
    *within(f"{AGENT}.base.schedule", "job periods"),
    f"{AGENT}.loop.core",
    *within(f"{AGENT}.links", "burst loss probe_schedule round_trip wide"),
    *within(f"{AGENT}.links", "in_flight intervals packets probed_peer rationing sleep sleepers traffic_wait"),
    *within(
        f"{AGENT}.links", "budget early_burst lag link move_checks prober pace pings route_check obstacle stalls table"
    ),
    *within(f"{AGENT}.failover.wireguard", "endpoints peers mesh replay"),
    *within(f"{AGENT}.failover.routing", "layout nat_entries"),
    *within(f"{AGENT}.failover.netfilter", "trace masquerade forwarding inbound"),
    *within(f"{AGENT}.failover.ports", "proof firewall findings"),
    *within(f"{AGENT}.failover.copies", "plan counts"),
    f"{AGENT}.failover.resend.waiting",
    *within(f"{AGENT}.failover.cluster", "plan findings"),
    *within(f"{AGENT}.failover.unprotected", "peers findings"),
    *within(f"{AGENT}.repair", "attempts decision symptom"),
    *within(f"{AGENT}.failover.selection", "selector trial reflex provisional"),
    *within(f"{AGENT}.uplink", "backfill backlog batching channel claims controllers report roster"),
    *within(f"{AGENT}.diagnostics", "finding model checks schedule silence volume"),
    *within(f"{AGENT}.diagnostics.machine", "faults snapshot causes"),
    *within(CONTROLLER, "models config core views mqtt.home_assistant_messages upgrade.health_gate"),
    *within(CONTROLLER, "upgrade.scope upgrade.trial upgrade.batches upgrade.backlog"),
    *within(f"{CONTROLLER}.accounts", "model throttle sessions"),
    *within(f"{CONTROLLER}.settings", "additions toml_export reload"),
    *within(f"{CONTROLLER}.history", "figures rollup charts"),
    f"{CONTROLLER}.storage.stamps",
)
# Libraries outside `_PURE` that a particular module may import, because it uses them without side effects.
_ALSO_PURE = {
    "vagus_install": ("json", "tomllib"),
    # Only for a lock, which changes no result.
    "vagus_protocol.schemas": ("threading",),
    "vagus_protocol.checks": ("urllib.parse",),
    f"{CONTROLLER}.config": ("pathlib",),
    # The time zone database is a constant table, and `datetime` only converts a given moment.
    f"{CONTROLLER}.models.hours": ("datetime", "zoneinfo"),
    f"{CONTROLLER}.models.push_schedule": ("cronsim", "datetime", "zoneinfo"),
}


@pytest.mark.parametrize("package", PURE_MODULES)
def test_pure_modules_import_only_pure_modules(package: str) -> None:
    """A decision must depend only on its inputs, including the time passed as `now`, so that tests can replay it."""
    assert package in sources()
    pure_prefixes = [f"{module}." for module in (*_PURE, *PURE_MODULES)]
    found = []
    for statement in imports_in(package):
        extra = [name for user, names in _ALSO_PURE.items() if is_in(statement.importer, user) for name in names]
        is_allowed = f"{statement.module}.".startswith((*pure_prefixes, *(f"{name}." for name in extra)))
        # `from vagus_agent import config` also counts as an import of `vagus_agent`, so allow parent packages.
        if not is_allowed and not any(module.startswith(statement.module + ".") for module in PURE_MODULES):
            found.append(str(statement))
    assert not found, "only pure modules are allowed here: " + "; ".join(found)


LAZY = ("etcd3", "grpc", "pyroute2", "apprise", "cryptography")


def test_heavy_libraries_are_imported_lazily() -> None:
    violations = [
        str(imported)
        for imported in imports()
        if any(is_in(imported.module, heavy) for heavy in LAZY) and not imported.lazy
    ]
    assert not violations, "these libraries are large or optional, so import them where they are used: " + "; ".join(
        violations
    )


@pytest.mark.parametrize("module", ["vagus_agent.daemon", "vagus_agent.__main__"])
def test_importing_the_agent_loads_no_heavy_library(module: str) -> None:
    program = f"import sys, {module}; print(*sys.modules)"
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 0, result.stderr
    loaded = set(result.stdout.split())
    assert {"vagus_agent", "msgspec"} <= loaded
    assert "vagus_faults" not in loaded
    assert not loaded & {*LAZY, "google.protobuf", "sqlite3", "sqlalchemy", "litestar", "difflib", "unittest"}


# The calls that read the wall clock. A Pi has no clock battery, so its wall clock jumps after boot. No decision may
# therefore depend on the wall clock.
_WALL_CLOCK = {"time.time", "time.time_ns", "time.CLOCK_REALTIME", "datetime.now", "datetime.utcnow", "datetime.today"}
WALL_CLOCK_EXEMPTIONS = {
    "vagus_agent.links.udp": "the kernel's receive timestamps have no monotonic form",
    "vagus_agent.diagnostics.facts": "WireGuard reports its last handshake as a date, which only explains a dead link",
    "vagus_runtime.certificates": "a certificate expires on a date",
    "vagus_agent.collectors.clock": "it reports jumps of the wall clock",
    "vagus_agent.collectors.units": "a timer's calendar names dates, but runs are measured on the monotonic clock",
    "vagus_agent.workloads.helper": "Docker reports the end of a container as a date",
    "vagus_agent.upkeep": "the age of an update must outlast reboots, and files have dates",
    "vagus_agent.usage.probe": "it measures at the full minute, and a wrong clock only blurs the charts' minutes",
    "vagus_agent.overlay.localapi": "Tailscale reports key expiry as a date",
    "vagus_controller.clock.timekeeper": "it checks the wall clock, and provides the time of day to other modules",
    "vagus_controller.history.event_log": "timestamps of stored rows",
    "vagus_controller.notify.dispatcher": "display",
    "vagus_controller.history.store": "retention by age must work across restarts",
    "vagus_controller.history.restore_marker": "another process wrote the marker, possibly before a reboot",
    "vagus_controller.recovery.monitor": "the warning about a repaired file must expire across restarts",
    "vagus_controller.history.journals": "row numbers must keep growing across restarts",
    "vagus_controller.api": "display",
    "vagus_controller.accounts.access": "sessions and tokens must expire across restarts",
    "vagus_controller.accounts.console": "display",
    "vagus_controller.accounts.files": "changes are compared across restarts and controllers",
    "vagus_controller.maintenance.restore": "changes are compared across restarts and controllers",
    "vagus_controller.ctl": "display",
}


def test_no_decision_reads_the_wall_clock() -> None:
    violations = []
    for module, code in trees().items():
        if any(is_in(module, allowed) for allowed in WALL_CLOCK_EXEMPTIONS):
            continue
        for node in walk(code):
            if isinstance(node, ast.Attribute) and ".".join(ast.unparse(node).split(".")[-2:]) in _WALL_CLOCK:
                violations.append(f"{module}:{node.lineno}: {ast.unparse(node)}")
            if isinstance(node, ast.ImportFrom) and node.module == "time":
                violations += [f"{module}:{node.lineno}" for alias in node.names if f"time.{alias.name}" in _WALL_CLOCK]
    assert not violations, "wall clocks can jump, so use the monotonic `now`: " + "; ".join(violations)


# The names of variables that hold human-readable text, and the methods that parse or search text.
_TEXT_VARIABLES = {"reason", "brief", "evidence", "title", "why", "doubts", "did", "said", "remedy"}
_PARSING_METHODS = {
    *("partition", "rpartition", "split", "rsplit", "splitlines", "startswith", "endswith", "find", "index", "count"),
    *("removeprefix", "removesuffix", "replace", "search", "match", "fullmatch", "findall", "finditer", "sub"),
}
TEXT_PARSING_EXEMPTIONS = {}


def find_text_parsing(code: ast.AST) -> Iterator[tuple[str, int, str]]:
    """Yield (function, line, code) for each place that parses or compares human-readable text."""

    def is_text_variable(node: ast.AST) -> bool:
        name = node.attr if isinstance(node, ast.Attribute) else node.id if isinstance(node, ast.Name) else ""
        return name in _TEXT_VARIABLES

    for function in walk(code):
        if not isinstance(function, ast.FunctionDef):
            continue
        for node in walk(function):
            matched = False
            if (
                isinstance(node, ast.Call)
                and isinstance(node.func, ast.Attribute)
                and node.func.attr in _PARSING_METHODS
            ):
                matched = any(map(is_text_variable, (node.func.value, *node.args)))
            elif isinstance(node, ast.Compare):
                sides = (node.left, *node.comparators)
                has_literal = any(
                    (isinstance(side, ast.Constant) and isinstance(side.value, str) and side.value)
                    or (isinstance(side, ast.Name) and side.id.isupper())
                    for side in sides
                )
                matched = has_literal and any(map(is_text_variable, sides))
            if matched:
                yield function.name, node.lineno, ast.unparse(node)


def test_controller_never_parses_human_readable_text() -> None:
    """Rewording a message must not change who is notified, so decisions must use structured data, never text."""
    violations, needed = [], set()
    for module, tree in trees().items():
        if not any(is_in(module, package) for package in (*within(CONTROLLER, "core views"), "vagus_faults")):
            continue
        for function, line, code in find_text_parsing(tree):
            if f"{module}:{function}" in TEXT_PARSING_EXEMPTIONS:
                needed.add(f"{module}:{function}")
            else:
                violations.append(f"{module}:{line}: {code}")
    assert not violations, "give the verdict a fact instead: " + "; ".join(violations)
    assert needed == TEXT_PARSING_EXEMPTIONS.keys(), "remove the unused exception from READS_FOR"


def _strings(code: ast.AST) -> Iterator[ast.Constant]:
    """Yield all string literals except docstrings and the messages of `assert` and `ValueError`."""
    match code:
        case ast.Expr(ast.Constant()) | ast.Assert() | ast.Raise(ast.Call(ast.Name("ValueError"))):
            return
        case ast.Constant(str()):
            yield code
    for child in ast.iter_child_nodes(code):
        yield from _strings(child)


def find_codes(code: ast.AST) -> Iterator[str]:
    """Yield the string values of `Literal` types and enums."""
    for node in walk(code):
        match node:
            case ast.Subscript(ast.Name("Literal")):
                yield from (literal.value for literal in _strings(node))
            case ast.ClassDef(bases=[ast.Name("Enum" | "StrEnum")]):
                yield from (
                    literal.value for line in node.body if isinstance(line, ast.Assign) for literal in _strings(line)
                )


def find_prose(code: ast.AST, known_codes: set[str]) -> list[ast.Constant]:
    """Return the string literals that contain a letter and a space, except those in `known_codes`."""
    return [
        literal
        for literal in _strings(code)
        if " " in literal.value and re.search("[A-Za-z]", literal.value) and literal.value not in known_codes
    ]


def test_controller_core_contains_no_human_readable_text() -> None:
    """Text for people belongs in the modules named `text` or `*_text`.

    The tables of machine faults and of special kinds are exempt, so that a new fault or kind is one row.
    """
    core = {
        module: tree
        for module, tree in trees().items()
        if (is_in(module, "vagus_controller.core") or is_in(module, "vagus_faults"))
        and not module.endswith((".text", "_text"))
        and not is_in(module, "vagus_faults.specs")
        and module != "vagus_controller.core.assessment.kinds"
    }
    known_codes = {
        code for tree in (*core.values(), trees()["vagus_controller.models.records"]) for code in find_codes(tree)
    }
    violations = [
        f"{module}:{literal.lineno}: {literal.value!r}"
        for module, tree in core.items()
        for literal in find_prose(tree, known_codes)
    ]
    assert not violations, "return facts, and render them in a text module: " + "; ".join(violations)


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
def test_search_for_human_readable_text_finds_sentences_but_not_codes(source: str, expected: list[str]) -> None:
    tree = ast.parse(source)
    assert [literal.value for literal in find_prose(tree, set(find_codes(tree)))] == expected


# The views that describe the controller's own set-up. No detector or incident knows these faults.
OWN_FAULTS = within(f"{CONTROLLER}.views", "size_faults delivery")


def test_views_word_no_fault() -> None:
    """A fault that is worded twice soon reads differently on the page and in its notification."""
    views = {name: tree for name, tree in trees().items() if is_in(name, f"{CONTROLLER}.views")}
    builders = {
        name
        for name, tree in views.items()
        for node in walk(tree)
        if isinstance(node, ast.Call) and ast.unparse(node.func) in ("FaultView", "Entry")
    }
    wording = (f"{CONTROLLER}.core.incidents.", f"{CONTROLLER}.core.assessment.", f"{CONTROLLER}.core.notifications.")
    imported = [
        str(each)
        for each in imports_in(f"{CONTROLLER}.views")
        if each.module.startswith(wording) and each.module.endswith((".text", "_text"))
    ]
    assert builders == set(OWN_FAULTS), "add the fault to the account in core/incidents"
    assert not imported, "take the words from the account: " + "; ".join(imported)
    assert not find_prose(views[f"{CONTROLLER}.views.faults"], set())


def test_every_exemption_from_an_import_ban_is_still_used() -> None:
    """An unused exemption would let a banned import return unnoticed."""
    unused = [
        f"{module} does not import {' or '.join(banned)}"
        for _, banned, _, exempt in BANS
        for module in exempt
        if not any(
            is_in(imported.importer, module) and is_in(imported.module, name)
            for imported in imports()
            for name in banned
        )
    ]
    assert not unused


def test_architecture_checks_detect_known_violations() -> None:
    """A broken check that finds nothing would always pass, so run each check on code with known violations."""
    code = "import a.b\nfrom c import d\ndef f():\n    import e\nif TYPE_CHECKING:\n    from g import h\n"
    reading = "def f(a, reason):\n a.reason.partition(';')\n X.search(reason)\n 'x' in a.why\n a.reason == _WELL\n"
    assert [line for _, line, _ in find_text_parsing(ast.parse(reading))] == [2, 3, 4, 5]
    violations = {(imported.module, imported.lazy) for imported in _imports("x", ast.parse(code), lazy=False)}
    assert violations == {
        ("a.b", False),
        ("c", False),
        ("c.d", False),
        ("e", True),
        ("g", True),
        ("g.h", True),
    }
