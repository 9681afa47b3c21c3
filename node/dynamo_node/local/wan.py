"""Artificial distance between the regions of a cluster on one machine."""

from dataclasses import replace

from dynamo.config import ClusterConfig, ConfigError, NodeConfig

ROUND_TRIP_MS_MAX = 400
"""Longer than between any two regions on earth; more would need other timeouts."""


def add_wan_delay(config: ClusterConfig, round_trip_ms: float) -> ClusterConfig:
    """Return `config` with this round-trip time between any two regions. Raises ConfigError."""
    if len(config.regions) < 2:
        raise ConfigError("--wan-ms", "it needs two regions or more, such as --regions eu,us")
    if not 0 <= round_trip_ms <= ROUND_TRIP_MS_MAX:
        raise ConfigError("--wan-ms", f"{round_trip_ms:g} must be from 0 to {ROUND_TRIP_MS_MAX}")

    def delay(node: NodeConfig) -> NodeConfig:
        # Clients add no delay of their own, so the node adds the whole round trip.
        delays = {name: round_trip_ms for name in config.regions if name != node.region}
        delays |= {at.name: round_trip_ms / 2 for at in config.nodes if at.region != node.region}
        delays |= node.shaping.delays_ms
        return replace(node, shaping=replace(node.shaping, delays_ms=delays))

    return replace(config, nodes=tuple(map(delay, config.nodes))) if round_trip_ms else config
