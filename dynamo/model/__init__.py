"""The data model: keys, tables, causal histories, clocks and cursors."""
