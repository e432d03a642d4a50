"""Moves pairs from one path to another. A move runs alone, or as a step of a plan or drill.

Each move is a transaction. Both nodes switch to the new path and test it, which is called a trial. The controller then
confirms the move or rolls it back. `assignments.py` tracks what was sent to each node.
"""
