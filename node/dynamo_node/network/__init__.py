"""A node's connections: limits on open files and buffers, TLS, address discovery and relays."""
