"""CRDT documents: counters, sets, registers, flags, minima, maxima and maps of them."""
