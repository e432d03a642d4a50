"""Reuses the hooks of tests/lab, so that a failing test shows its lab's logs."""

from lab.conftest import logs_of_closed_labs, pytest_runtest_makereport

__all__ = ["logs_of_closed_labs", "pytest_runtest_makereport"]
