"""The simulated cluster. Start with `world`, which connects the other parts."""
