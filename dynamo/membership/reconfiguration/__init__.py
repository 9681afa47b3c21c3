"""Changes to the ring and the tables, decided by one Paxos instance per epoch."""
