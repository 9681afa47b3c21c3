"""A store that several processes share, whose node has a process of its own (decision 350)."""
