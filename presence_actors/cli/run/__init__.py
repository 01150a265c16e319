"""The commands that start, change and stop a cluster. Start with `lifecycle.py`."""
