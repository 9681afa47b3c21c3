"""An exhaustive search of one item's short histories (docs/internals/testing.md)."""
