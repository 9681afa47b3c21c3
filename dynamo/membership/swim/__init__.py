"""SWIM failure detection and gossip. They steer requests and never move data."""
