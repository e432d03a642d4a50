"""Reuses the hooks from tests/lab that add the lab's logs to the report of a failed test."""

from lab.conftest import logs_of_closed_labs, pytest_runtest_makereport

__all__ = ["logs_of_closed_labs", "pytest_runtest_makereport"]
