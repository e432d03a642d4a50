"""Shows the hosts' logs when a test fails, as in tests/lab."""

from lab.conftest import pytest_runtest_makereport

__all__ = ["pytest_runtest_makereport"]
