"""Find what has changed since the parent backup without reading the rest (decision 102)."""
