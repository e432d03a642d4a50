"""Tests that run the controller's whole engine in virtual time, on scripted reports instead of simulated agents."""
