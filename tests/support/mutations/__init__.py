"""Known faults that are patched in to show that the checkers detect them."""
