"""Gives the records a home off the machines.

`copying` writes and restores one backup. `plan` decides when, and which to keep. `keeper` carries
that out beside a running zone, and `recall` tells a start what earlier runs have left behind.
"""
