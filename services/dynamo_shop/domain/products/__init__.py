"""Product rules that several services apply."""
