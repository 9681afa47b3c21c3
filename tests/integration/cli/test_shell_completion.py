"""Completion of the commands, through the script that each prints and a real bash."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.integration]

SCRIPT = """
eval "$({program} --show-completion)"
function=$(complete -p {program} | sed 's/.*-F //; s/ .*//')
COMP_WORDS=({words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
$function {program}; echo "${{COMPREPLY[@]}}"
"""


@pytest.mark.rotating
@pytest.mark.parametrize(
    ("line", "completions"),
    [
        ("dynamo --version table cre", "create"),
        ("dynamo put cart a -1 --misspelled --json-v", "--json-value"),
        ("dynamo member join zzz", ""),
        ("dynamo-node up --dynamodb-p", "--dynamodb-port"),
        ("dynamo-ddb ser", "serve"),
        pytest.param("dynamo-bench comp", "compare", marks=pytest.mark.long),
        pytest.param("dynamo-shop gateway --rate-l", "--rate-limit", marks=pytest.mark.long),
    ],
)
def test_bash_completes_commands_and_options(line: str, completions: str) -> None:
    script = SCRIPT.format(program=line.split()[0], words=shlex.join(line.split()))
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    done = subprocess.run(
        ["bash", "--norc", "-c", script],
        env={**os.environ, "PATH": path},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert (done.stdout.strip(), done.stderr) == (completions, "")
