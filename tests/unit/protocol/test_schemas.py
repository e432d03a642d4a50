"""Tests that two threads can decode a type that msgspec has not analysed yet."""

from __future__ import annotations

import ast
import subprocess
import sys

import pytest

from support.sources import PACKAGES

# msgspec evaluates `slowly(int)` while it analyses `Outer`, which pauses the first thread halfway.
RACE = """
import threading, time, msgspec
from vagus_protocol.json_text import from_json

analysing = threading.Event()

def slowly(kind):
    analysing.set()
    time.sleep(0.2)
    return kind

class Inner(msgspec.Struct):
    number: "slowly(int)"

class Outer(msgspec.Struct):
    inner: Inner

def decode():
    print(from_json('{"inner": {"number": 7}}', Outer).inner.number, end="")

threading.Thread(target=decode).start()
analysing.wait()
decode()
"""
# For each of msgspec's functions, the index of its type argument.
TYPE_POSITION = {"decode": 1, "convert": 1, "Decoder": 0}


def test_second_thread_waits_until_the_type_is_analysed():
    result = subprocess.run([sys.executable, "-c", RACE], capture_output=True, text=True, timeout=60, check=False)
    assert (result.returncode, result.stdout) == (0, "77"), result.stderr


def decoded_types(source):
    for call in ast.walk(ast.parse(source)):
        if isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute):
            position = TYPE_POSITION.get(call.func.attr)
            if position is not None and ast.unparse(call.func).startswith("msgspec."):
                yield from call.args[position : position + 1]
                yield from (keyword.value for keyword in call.keywords if keyword.arg == "type")


@pytest.mark.slow
def test_every_decoded_type_is_prepared():
    packages = (folder for name, folder in PACKAGES.items() if name != "vagus_demo")
    sources = {file: file.read_text() for package in packages for file in package.rglob("*.py")}
    types = [
        (file.name, ast.unparse(kind))
        for file, source in sources.items()
        if "msgspec." in source and file.name != "schemas.py"
        for kind in decoded_types(source)
    ]
    assert ("status.py", "prepared(AgentStatus)") in types
    assert [(file, kind) for file, kind in types if kind != "int" and not kind.startswith("prepared(")] == []
