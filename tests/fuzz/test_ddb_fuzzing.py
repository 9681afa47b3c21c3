"""Run the DynamoDB fuzz targets on past findings, mutated seeds and deep input."""

from pathlib import Path

import pytest
from ddb_fuzz_targets import SEEDS, TARGETS, decode_input
from hypothesis import given, settings
from hypothesis import strategies as st
from plugins.example_counts import scale_examples

FINDINGS = Path(__file__).with_name("findings")


@pytest.mark.parametrize("target", TARGETS)
def test_a_target_accepts_its_seeds_and_past_findings(target: str) -> None:
    findings = [decode_input(file.read_bytes()) for file in FINDINGS.glob(f"{target}-*")]
    for text in SEEDS[target] + findings:
        TARGETS[target](text)


@pytest.mark.slow
@pytest.mark.parametrize("target", TARGETS)
@settings(max_examples=scale_examples(200), deadline=None)
@given(data=st.data())
def test_a_mutated_seed_gives_a_result_or_a_client_error(target: str, data: st.DataObject) -> None:
    tokens = data.draw(st.sampled_from(SEEDS[target])).split()
    words = st.sampled_from(" ".join(SEEDS[target]).split()) | st.text(st.characters(), max_size=3)
    for _ in range(data.draw(st.integers(1, 3))):
        at = data.draw(st.integers(0, len(tokens)))
        tokens[at : at + data.draw(st.integers(0, 1))] = data.draw(st.lists(words, max_size=2))
    TARGETS[target](" ".join(tokens))


@pytest.mark.parametrize(
    "opener",
    ["(", "n=(", "NOT ", "size(", "n IN (", "n=p OR n=p AND(", "[", "{'a':", "list_append(l,"],
)
def test_deep_input_does_not_exhaust_the_stack(opener: str) -> None:
    for depth in (78, 158, 250):
        for text in (opener * depth + inner + ")" * depth for inner in ("n=p", "l")):
            for prefix in ("", "SET n="):
                TARGETS["expression"](prefix + text)
            TARGETS["partiql"](f"SELECT * FROM t WHERE {text}")


def test_chained_sums_do_not_exhaust_the_stack() -> None:
    TARGETS["partiql"]("SELECT " + "(" * 30 + "n" + ("+n" * 90 + ")") * 30 + " FROM t")
