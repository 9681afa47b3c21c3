"""Keep a server running within the limits of its process: standard streams and threads."""
