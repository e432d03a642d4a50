"""The table of machine faults in `specs`, and everything that its conditions read.

The controller runs the table on every report, and `vagus-agent doctor` runs it once. The running agent never loads it.
"""
