"""Arguments and options that several command modules share."""

from typing import Annotated

import typer

TableName = Annotated[str, typer.Argument(metavar="TABLE", help="Table name.")]
KeyText = Annotated[str, typer.Argument(metavar="KEY", help="Partition key, as text.")]
SortKey = Annotated[str, typer.Option("--sort-key", metavar="S", help="Sort key, as text.")]
Blind = Annotated[
    bool, typer.Option("--blind", help="Do not read first; existing values remain as siblings.")
]
Strict = Annotated[
    bool, typer.Option("--strict", help="Use only the key's owners, not fallback nodes.")
]
Encoding = Annotated[
    str, typer.Option(metavar="NAME", help="The input's text encoding, such as cp1252 or utf-16.")
]
OwnerQuorum = Annotated[
    int | None,
    typer.Option("--pr", metavar="PR", help="How many of the R answers must come from owners."),
]
ReadQuorum = Annotated[
    int | None, typer.Option("--r", metavar="R", help="Replicas that must respond.")
]
