"""The payment provider, simulated: a durable ledger of its own, and answers that get lost."""
