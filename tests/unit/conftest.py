"""Configures Hypothesis to write no files into the repository and to have no deadlines, which busy machines miss."""

from hypothesis import settings

from seed_share import examples

# By default, Hypothesis draws the same examples in every CI run. Here tests/conftest.py seeds it from the commit
# instead.
settings.register_profile(
    "vagus", deadline=None, database=None, print_blob=True, derandomize=False, max_examples=examples(100)
)
settings.load_profile("vagus")
