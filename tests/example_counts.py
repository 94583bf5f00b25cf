"""Scales the number of Hypothesis examples with the active profile (see `conftest.py`)."""

from hypothesis import settings

FULL_EXAMPLES = 100
"""`max_examples` of the profiles that run each test at the count that it states."""


def examples(count: int) -> int:
    """The `max_examples` for a test that needs `count` examples in a full run."""
    return max(count * settings().max_examples // FULL_EXAMPLES, 1)
