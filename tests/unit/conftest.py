"""Hypothesis without deadlines (slow on a busy machine is not wrong) and without files in the repository."""

from hypothesis import settings

from share import examples

# In CI, Hypothesis would draw the same examples for ever; tests/conftest.py seeds it by the commit.
settings.register_profile(
    "vagus", deadline=None, database=None, print_blob=True, derandomize=False, max_examples=examples(100)
)
settings.load_profile("vagus")
