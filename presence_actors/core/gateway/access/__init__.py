"""What a client may do, and how often."""
