"""The I/O-free core of a node: component wiring, event dispatch and epoch changes."""
