"""Fuzz a DynamoDB parser: `python tests/fuzz/run_ddb_fuzzer.py TARGET CORPUS [libFuzzer flags]`.

An input that fails is saved in `findings`, where `test_ddb_fuzzing.py` replays it.
"""

import sys
from pathlib import Path

import atheris

with atheris.instrument_imports(["dynamo_ddb"], enable_loader_override=False):
    from ddb_fuzz_targets import SEEDS, TARGETS, decode_input

FINDINGS = Path(__file__).with_name("findings")


def main(target: str, corpus: Path, flags: list[str]) -> None:
    FINDINGS.mkdir(exist_ok=True)
    corpus.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(SEEDS[target]):
        (corpus / f"seed-{number}").write_text(seed)
    limits = ["-max_len=8200", "-timeout=5", "-rss_limit_mb=1024", "-max_total_time=30"]
    arguments = [sys.argv[0], *limits, f"-artifact_prefix={FINDINGS}/{target}-", *flags]
    atheris.Setup([*arguments, str(corpus)], lambda data: TARGETS[target](decode_input(data)))
    atheris.Fuzz()


if __name__ == "__main__":
    if len(sys.argv) < 3 or sys.argv[1] not in TARGETS:
        sys.exit(f"usage: run_ddb_fuzzer.py {'|'.join(TARGETS)} CORPUS [libFuzzer flags]")
    main(sys.argv[1], Path(sys.argv[2]), sys.argv[3:])
