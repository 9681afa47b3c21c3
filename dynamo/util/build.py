"""Which build of the core this process runs."""

from dynamo.model import causal_history

BUILD = "pure Python" if causal_history.__file__.endswith(".py") else "compiled"
