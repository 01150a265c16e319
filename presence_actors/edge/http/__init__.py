"""The HTTP API: queries, commands, event streams and pages."""
