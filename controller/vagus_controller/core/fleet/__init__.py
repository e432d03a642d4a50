"""The controller's record of what each node reported and when. All other core packages read it."""
