"""Ion text is read as amazon.ion reads it, but not character by character."""

import io
import sys
from importlib import import_module
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.source import Source

simpleion = pytest.importorskip("amazon.ion.simpleion", reason="needs the extra `ion`")
ion_reader = import_module("dynamo_ddb.migration.ion_reader")

SCALARS = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(),
    st.decimals(-(10**9), 10**9, places=4),
    st.text(),
    st.binary(),
)
NAMES = st.text().filter(lambda name: not name.startswith("$"))
VALUES = st.recursive(SCALARS, lambda of: st.lists(of) | st.dictionaries(NAMES, of), max_leaves=8)


def read(content: bytes) -> list[Any]:
    return [each[0] for each in ion_reader.read_items(Source("key", "ion", io.BytesIO(content)))]


def read_by_library(text: str) -> list[Any]:
    values = simpleion.load_python(io.StringIO(text), single_value=False)
    return read(simpleion.dumps(values, binary=True, sequence_as_stream=True))


@pytest.mark.slow
@settings(max_examples=40)
@given(VALUES, st.sampled_from([None, " "]))
def test_text_and_binary_agree(value: Any, indent: str | None) -> None:
    record = {"Item": {"v": value}}
    text = simpleion.dumps(record, binary=False, indent=indent)
    assert read(text.encode()) == read(simpleion.dumps(record, binary=True))


@pytest.mark.parametrize(
    "text",
    [
        "{Item:{a:0x1F,b:-0b10,c:1_000.5_0,d:6D-2,e:-0.,f:null.int,nullable:null,'':true,},}",
        r"""{"Item":{'''a''':'''it's ''' /* */ '''b''',"c\"":"\0\x41\u00e9\ud83d\ude00\/\?"}}""",
        "{Item:{a:\"b\\\nc\",d:'''e\nf\r\ng''',h:\"\",i:''''''}} // end",
        "x::[{Item:{a:{{ YW Jj }},b:{{}},c:y::'$dynamodb_NS'::[1,2.,]}}, {Item:{}}] []",
        '$ion_symbol_table::{symbols:["a"]} {Item:{$10:1,$4:2}} '
        '$ion_symbol_table::{imports:$ion_symbol_table,symbols:["b"]} {Item:{$10:1,$11:2}}',
    ],
    ids=range(5),
)
def test_every_notation_is_read_as_the_library_reads_it(text: str) -> None:
    assert read(text.encode()) == read_by_library(text)


@pytest.mark.parametrize(
    "value",
    ["1e0", "nan", "a", "(1)", '{{"a"}}', "01", "1 2", '"\\q"', '"\\ud800"', "{$10:1}", "/*"],
)
def test_what_dynamodb_cannot_store_is_refused(value: str) -> None:
    with pytest.raises(InputError, match="item 1"):
        read(f"{{Item:{{v:{value}}}}}".encode())


@pytest.mark.parametrize("filler", [b'"%b"', b"/*%b*/1", b"{{%b}}", b"'''%b'''"])
def test_a_record_is_bounded_but_a_file_is_not(
    filler: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ion_reader, "RECORD_BYTES_MAX", 100)
    record = b"$ion_1_0 {Item:{v:%b}}\n" % filler
    assert len(read(record % (b"a" * 60) * 50)) == 50
    for size in (120, 1000):
        with pytest.raises(InputError, match="longer than 100"):
            read(record % (b"a" * size))


def test_a_long_string_takes_no_call_for_each_character() -> None:
    text, calls = "😀" + "a" * 400_000, list[str]()
    sys.setprofile(lambda frame, event, argument: calls.append(event))
    try:
        items = read(f'{{Item:{{v:"{text}"}}}}'.encode())
    finally:
        sys.setprofile(None)
    assert (items, len(calls) < 10_000) == ([{"v": {"S": text}}], True)
