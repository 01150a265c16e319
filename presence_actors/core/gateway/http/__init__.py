"""The queries and commands of the HTTP API."""
