"""What the console reads from the cluster. This runs on the event loop."""
