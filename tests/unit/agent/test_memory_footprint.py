"""Tests the measures that keep the agent's memory use low. bench/footprint measures the result."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from vagus_lab.harness.services import unit_environment

pytestmark = pytest.mark.slow

# These are the imports of `vagus-agent run`, without starting the daemon.
IMPORTS = (
    "import vagus_agent.__main__, vagus_agent.daemon, vagus_agent.loop.shell.failover, "
    "vagus_agent.failover.routing.restorer, pyroute2.netlink.rtnl.fibmsg, sys"
)


def run_python(program: str, **variables: str) -> str:
    command, env = [sys.executable, "-c", program], os.environ | variables
    result = subprocess.run(command, env=env, capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


def test_agent_does_not_load_unused_standard_library_modules() -> None:
    loaded = set(run_python(f"{IMPORTS}; print(*sys.modules)").split())
    assert {"pyroute2", "paho.mqtt.client", "urllib.request"} <= loaded, "lazy modules must be registered"
    unwanted = {"http.client", "email", "email.parser", "importlib.metadata", "tempfile", "pickle", "zipfile"}
    assert not loaded & unwanted
    assert not loaded & {"gettext", "typing_extensions"}, "argparse and msgspec would import these"
    assert not loaded & {"dns", "w3lib"}, "only some checks need these"
    assert not loaded & {"_bz2", "_lzma"}, "the compression libraries must not be loaded"


def test_controller_does_not_load_dnspython_for_paho() -> None:
    loaded = run_python("import sys, vagus_controller.__main__, vagus_controller.daemon; print(*sys.modules)").split()
    assert ("paho.mqtt.client" in loaded, "dns" in loaded) == (True, False)


def test_lazily_imported_module_loads_on_first_use() -> None:
    program = (
        f"{IMPORTS}; from urllib.request import Request; print(Request('http://a/b').selector, 'email' in sys.modules)"
    )
    assert run_python(program) == "/b True"


def test_rest_of_pyroute2_loads_only_on_first_use() -> None:
    is_loaded = "print('pyroute2.iproute' in sys.modules)"
    assert run_python(f"{IMPORTS}; {is_loaded}; from pyroute2 import IPRoute; {is_loaded}").split() == ["False", "True"]


def test_all_threads_share_one_malloc_heap() -> None:
    program = "from vagus_runtime import memory; print(memory.use_single_heap())"
    assert run_python(program) == "True"


@pytest.mark.parametrize("part", ["agent", "controller"])
def test_threads_keep_no_freed_blocks_under_the_shipped_unit(part: str) -> None:
    program = """
import ctypes, threading
class Statistics(ctypes.Structure):
    _fields_ = [("other", ctypes.c_size_t * 7), ("in_use", ctypes.c_size_t), ("rest", ctypes.c_size_t * 2)]
libc = ctypes.CDLL(None)
libc.mallinfo2.restype = Statistics
def work():
    before = libc.mallinfo2().in_use
    for size in range(520, 1020, 16):
        blocks = [bytes(size) for _ in range(8)]
    del blocks
    print(libc.mallinfo2().in_use - before)
thread = threading.Thread(target=work)
thread.start()
thread.join()
"""
    assert int(run_python(program, **unit_environment(part))) < 10_000 < int(run_python(program, GLIBC_TUNABLES=""))


def test_startup_objects_are_hidden_from_the_garbage_collector() -> None:
    program = (
        f"{IMPORTS}, gc; from vagus_runtime import memory; memory.freeze_objects(); print(len(gc.get_objects()) < 1000)"
    )
    assert run_python(program) == "True"


def test_garbage_collector_ignores_objects_created_by_imports() -> None:
    program = """
import gc
from vagus_runtime import memory
with memory.importing():
    import asyncio
print(gc.isenabled(), len(gc.get_objects()) < 1000)
"""
    assert run_python(program) == "True True"
