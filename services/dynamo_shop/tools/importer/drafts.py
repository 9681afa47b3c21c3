"""Recognize the row of a product that is not sold, in a file that lacks what identified it."""

import zlib

from dynamo_shop.tools.importer import cells
from dynamo_shop.tools.importer.names import fold_words
from dynamo_shop.tools.importer.rows import Row

HASHES_MAX = 100
"""Of the drafts that share one SKU. They must fit into an import record."""


def derive_draft_id(name: str) -> str:
    """Return the id under which the shop remembers that a product of this name was left out."""
    return name and cells.spell_id(f"left out {fold_words(name)}")


def hash_cells(row: Row) -> set[int]:
    return {zlib.crc32(repr(cell).encode()) for cell in row.cells.items()}
