"""What every part of the agent builds on: the settings, the schedule of periodic work, and the kernel's interfaces."""
