"""Assembles saved experiments into one Markdown page."""

from collections.abc import Iterable
from pathlib import Path

from dynamo.toolkit.inputs.json_files import read_json
from dynamo_bench.harness.result import BadResultFile
from dynamo_bench.performance.paper.document import Experiment, join_sections

HEAD = """# The Dynamo paper's experiments, on this store

This page repeats experiments from "Dynamo: Amazon's Highly Available Key-value Store" (DeCandia
et al., SOSP 2007) on dynamo-kv. `make paper` runs all the experiments and writes this page, and
`dynamo-bench paper NAME` runs one of them.

Each section first says what the paper found, and then describes our experiment. All figures in the
tables are ours; a figure or table number in a caption refers to the paper's counterpart. The
paper's figures come from Amazon's production systems. Ours come from one machine, on which all
nodes and clients share the processor. So compare the rows of a table with each other, and not with
the paper's latencies.
"""


def load_experiments(directory: Path, names: Iterable[str]) -> list[Experiment]:
    """Load the named experiments that exist. Raises BadResultFile or OSError."""
    experiments = []
    for name in names:
        file = directory / f"{name}.json"
        if file.exists():
            try:
                experiments.append(Experiment.from_json(read_json(file)))
            except (KeyError, TypeError, ValueError) as error:
                raise BadResultFile(f"{file} is not an experiment result: {error}") from error
    return experiments


def render_page(experiments: Iterable[Experiment]) -> str:
    return join_sections(HEAD, [each.as_section() for each in experiments])
