"""Configures Hypothesis for the unit tests.

Hypothesis writes no files into the repository. Examples have no time limit, because a busy machine would exceed it.
"""

from hypothesis import settings

from support.seed_share import examples

# In CI, Hypothesis chooses its own seed by default. With `derandomize=False`, it uses the one from tests/conftest.py.
settings.register_profile(
    "vagus", deadline=None, database=None, print_blob=True, derandomize=False, max_examples=examples(100)
)
settings.load_profile("vagus")
