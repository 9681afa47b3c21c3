"""The registry of everything that can grow, with its bound."""
