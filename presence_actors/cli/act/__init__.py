"""The commands that act as a user or as an app server. Start with `client_commands.py`."""
