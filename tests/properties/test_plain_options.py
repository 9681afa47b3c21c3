"""Whatever the quick parser of `dynamo-node run` accepts, Typer reads in the same way."""

import os
from functools import wraps
from inspect import signature
from typing import get_args

import pytest
import typer
from hypothesis import example, given
from hypothesis import strategies as st

from dynamo_node.cli.plain_options import adapt_to_typer, parse_plain_options
from dynamo_node.cli.run import run

PARAMETERS = signature(run).parameters
DEFAULTS = {name: each.default for name, each in PARAMETERS.items()}
FLAGS = {f"--{name.replace('_', '-')}": each for name, each in PARAMETERS.items()}
SWITCHES = [flag for flag, each in FLAGS.items() if each.default is False]
VARIABLES = [name for each in FLAGS.values() if (name := get_args(each.annotation)[1].envvar)]
REQUIRED = ["--config", "cluster.yml", "--name", "n1"]

texts = st.sampled_from(["", "0", "1", "07", "86400", "86401", "true", "No", "a=b", " a", "--auto"])
flags = st.sampled_from(list(FLAGS))
options = st.one_of(
    st.tuples(st.sampled_from(SWITCHES)),
    st.tuples(flags, texts),
    st.tuples(st.builds("{}={}".format, flags, texts)),
)


@wraps(run)
def record(**arguments):
    record.arguments = arguments


app = typer.Typer()
app.command()(adapt_to_typer(record))
COMMAND = typer.main.get_command(app)


@given(
    st.lists(options, max_size=3), st.dictionaries(st.sampled_from(VARIABLES), texts, max_size=1)
)
@example([("--watchdog-s", "0")], {})
@example([("--watchdog-s", "86401")], {})
@example([("--watchdog-s=1",), ("--data", "0")], {"DYNAMO_NODE_WATCHDOG_S": "86400"})
@example([("--name", "0")], {"DYNAMO_NODE_ALLOW_UNAUTHENTICATED": "0"})
def test_typer_agrees(options, environment):
    words = [*REQUIRED, *(word for option in options for word in option)]
    with pytest.MonkeyPatch.context() as patch:
        for name, text in environment.items():
            patch.setenv(name, text)
        arguments = parse_plain_options(run, words, os.environ)
        if arguments is not None:
            COMMAND.main(words, standalone_mode=False)
            assert record.arguments == DEFAULTS | arguments


@pytest.mark.parametrize("flag", FLAGS)
def test_every_option_has_a_plain_form(flag):
    words = [*REQUIRED, flag] if flag in SWITCHES else [*REQUIRED, flag, "1"]
    arguments = parse_plain_options(run, words, {})
    COMMAND.main(words, standalone_mode=False)
    assert record.arguments == DEFAULTS | arguments


@pytest.mark.parametrize("words", [[], REQUIRED[:3], [*REQUIRED, "--help"], [*REQUIRED, "n2"]])
def test_help_and_mistakes_are_left_to_typer(words):
    assert parse_plain_options(run, words, {}) is None
