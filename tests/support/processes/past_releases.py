"""The command that runs a checkout of a release."""

from pathlib import Path

from dynamo_bench.harness.releases import build_python_command

ROOT = Path(__file__).parents[3]


def python_for(checkout):
    """Return the command that runs Python on a checkout's sources."""
    return build_python_command(checkout, ROOT / "tests" / "support")
