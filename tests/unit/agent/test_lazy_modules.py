"""Tests that the agent's threads share no module that is loaded lazily, because that is not thread-safe."""

import subprocess
import sys

import pytest

CODE = """
import ssl, sys
import vagus_agent.__main__, vagus_agent.collectors.etcd, etcd3

postponed = {name for name, module in sys.modules.items() if type(module).__name__ == "_LazyModule"}
ssl.cert_time_to_seconds("Jan  5 09:34:43 2018 GMT")
print(bool(postponed), sorted(name for name in postponed if type(sys.modules[name]).__name__ != "_LazyModule"))
"""


@pytest.mark.slow
def test_reading_a_certificates_date_needs_no_postponed_module():
    """Several threads read certificates at the start."""
    result = subprocess.run([sys.executable, "-c", CODE], capture_output=True, text=True, timeout=60, check=False)
    assert (result.stdout, result.stderr) == ("True []\n", "")
