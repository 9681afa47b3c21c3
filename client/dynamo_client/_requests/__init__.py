"""Request state machines and the operations built on them."""
