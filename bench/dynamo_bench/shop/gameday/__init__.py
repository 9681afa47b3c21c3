"""A load spike with injected faults against a whole shop, through its HTTP gateway."""
