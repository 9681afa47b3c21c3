"""What all services stand on: calls, errors, tables, money, the server. No rule is here."""
