"""Wraps Ray's API: the connection, the placement of actors, and tasks on single machines."""
