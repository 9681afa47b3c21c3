"""The dynamo-kv library: the I/O-free protocol core, storage engines and the simulator."""

from dynamo.aliases import install_aliases

install_aliases()
