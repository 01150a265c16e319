"""The gateways, as a replica sees them. Start with `attachments`."""
