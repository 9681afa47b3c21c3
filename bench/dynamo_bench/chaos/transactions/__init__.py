"""A workload for transactional tables and its checks, for the simulator and for real processes."""
