"""The shop's services on in-memory or simulated tables, and their customers."""
