"""The sessions that a gateway holds."""
