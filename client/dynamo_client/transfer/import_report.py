"""What an import has done so far."""

from dataclasses import dataclass


@dataclass
class ImportReport:
    """Updated while the import runs, so that it is also valid after a failure."""

    created: int = 0
    replaced: int = 0
    unchanged: int = 0
    invalid: int = 0
    position: int = 0
    """The rows of the file that are complete, including skipped ones."""
    is_at_bad_row: bool = False
    """Whether the next row is invalid, and the file can be read beyond it."""
    is_writing: bool = False
    """Whether later rows may have been written without being counted."""

    def count_write(self, existed: bool) -> None:
        self.replaced += existed
        self.created += not existed
