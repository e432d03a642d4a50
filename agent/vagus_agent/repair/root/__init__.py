"""The I/O of the root program. The running agent imports none of these modules."""
