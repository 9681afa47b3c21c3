"""Seeds that play the operator, with the real commands. `properties` has what they check."""
