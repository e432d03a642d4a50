"""Shows the lab's logs when a test fails, as in tests/lab."""

from lab.conftest import logs_of_closed_labs, pytest_runtest_makereport

__all__ = ["logs_of_closed_labs", "pytest_runtest_makereport"]
