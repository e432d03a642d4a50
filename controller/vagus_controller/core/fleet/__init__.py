"""Records what each node reported, and when. All other packages in `core` read their data from this package."""
