"""Carries out moves, singly or as steps of a plan or drill.

Each move is a transaction between both ends: trial, verification, then confirmation or rollback. `assignments.py`
tracks what was sent to each node.
"""
