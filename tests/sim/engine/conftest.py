"""Gives these tests the Hypothesis settings of the unit tests."""

import unit.conftest  # noqa: F401
