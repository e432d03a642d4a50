"""Long runs under overlapping faults. `scripts/soak` and the simulation share the schedules and the judge."""
