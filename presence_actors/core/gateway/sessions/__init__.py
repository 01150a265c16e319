"""The sessions that a gateway holds.

`session` has their data and states, and `registry` every operation on them.
"""
