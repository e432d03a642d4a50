"""Reuses the hook from tests/lab that adds the hosts' logs to the report of a failed test."""

from lab.conftest import pytest_runtest_makereport

__all__ = ["pytest_runtest_makereport"]
