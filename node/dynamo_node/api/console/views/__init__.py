"""Turn the console's data into HTML. This runs in a thread, on immutable values only."""
