"""Connection management of a node: descriptor budget, address discovery and client relays."""
