"""The shop's HTML pages. They run the REST routes' declarations, and so share their policies."""
