"""Bundles installer modules into one script that the system's Python can run before a release is installed."""

from __future__ import annotations

import json
from importlib.resources import files
from typing import Final

from vagus_install import docker

# The modules are ordered so that each imports only earlier ones.
MODULES: Final = (
    *(f"vagus_runtime.{name}" for name in ("durable", "service_user", "text")),
    *(
        f"vagus_install.{name}"
        for name in (
            *(
                "docker",
                "machine",
                "toml_text",
                "settings",
                "monitoring",
                "plans",
                "system",
                "record",
                "apply",
                "survey",
            ),
            *(
                "systemd_unit",
                "k3s",
                "cluster",
                "outside",
                "blocked_ports",
                "advertised",
                "consent",
                "repair",
                "helpers",
                "private_pages",
                "apparmor",
                "frugality",
                "etcd_client",
                "node",
                "remove",
                "leftovers",
                "line_text",
                "shared_line",
                "line",
                "playbook",
            ),
        )
    ),
)

# The loader's syntax must be valid in every Python 3 version, so that an interpreter that is too old prints a clear
# error message.
_LOADER: Final = """\
import json, sys, types
if sys.version_info < (3, 11):
    sys.exit("vagus: nothing was changed: this Python is %d.%d, and vagus needs 3.11 or newer" % sys.version_info[:2])
for name, source in SOURCES:
    package, _, leaf = name.partition(".")
    module = sys.modules[name] = types.ModuleType(name)
    setattr(sys.modules.setdefault(package, types.ModuleType(package)), leaf, module)
    exec(compile(source, name, "exec"), vars(module))
"""


def build_script(entry: str, parameters: object) -> str:
    """Return an ASCII-only script that calls `main(parameters)` in the module `entry` and exits with its result."""
    sources = [
        (name, files(name.partition(".")[0]).joinpath(f"{name.partition('.')[2]}.py").read_text("utf-8"))
        for name in MODULES
    ]
    call = f"sys.exit(sys.modules['vagus_install.{entry}'].main(json.loads({json.dumps(parameters)!r})))"
    # The script's advice names commands for the controller, and the node cannot know how that runs.
    sources = [(name, docker.adapt(source)) for name, source in sources]
    return f"SOURCES = {sources!a}\n{_LOADER}{call}\n"
