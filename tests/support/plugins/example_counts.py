"""How many examples Hypothesis draws: a quarter in `.ci/run`, all in `.ci/nightly`."""

import os


def scale_examples(full: int) -> int:
    """Return the `max_examples` of a test that draws `full` examples with ALL_EXAMPLES=1."""
    return full if os.environ.get("ALL_EXAMPLES") == "1" else full // 4
