"""The shop on several zones: the loss of one, and the cost of more."""
