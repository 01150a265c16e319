"""How a map stores its rows in memory. Start with `entries`."""
