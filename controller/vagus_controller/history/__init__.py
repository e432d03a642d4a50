"""The controller's history on disk: events, the ledger, incidents and charts."""
