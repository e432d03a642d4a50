"""Configures Hypothesis for the unit tests.

Hypothesis writes no files into the repository. Examples have no time limit, because a busy machine would exceed it.
"""

from hypothesis import settings

from seed_share import examples

# By default, Hypothesis draws the same examples in every CI run. `derandomize=False` turns that off, and
# tests/conftest.py derives the random seed from the commit.
settings.register_profile(
    "vagus", deadline=None, database=None, print_blob=True, derandomize=False, max_examples=examples(100)
)
settings.load_profile("vagus")
