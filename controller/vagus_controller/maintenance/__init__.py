"""Commands for a fleet that already runs: backup and restore, new keys, a standby, what agents report, bug reports."""
