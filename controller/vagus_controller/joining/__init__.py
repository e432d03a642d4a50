"""Adds nodes to the fleet and creates their secrets.

A machine joins by running a join line: a one-time shell command that the controller creates.
"""
