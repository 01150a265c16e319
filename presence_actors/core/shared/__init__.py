"""Building blocks that more than one machine uses."""
