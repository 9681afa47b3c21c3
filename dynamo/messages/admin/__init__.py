"""The commands that an `AdminRequest` carries: their types, and their form on the wire."""
