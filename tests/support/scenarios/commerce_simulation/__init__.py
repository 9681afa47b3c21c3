"""Carts, logins and a catalog under any number of faults, checked against their promises."""
