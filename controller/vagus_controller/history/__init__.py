"""The controller's history on disk: events, the ledger (the log of decisions), incidents and chart data."""
