"""Recovery after a crash, a disk loss or a disk rollback."""
