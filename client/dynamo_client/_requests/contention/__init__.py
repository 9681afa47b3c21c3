"""Taking turns with other clients at a contended strong item (dynamo.strong.turns)."""
