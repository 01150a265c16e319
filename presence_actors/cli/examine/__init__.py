"""The commands that examine a cluster and change nothing. Start with `status.py`."""
