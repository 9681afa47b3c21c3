"""Background maintenance of replicas: repair, handoff, garbage collection and backup."""
