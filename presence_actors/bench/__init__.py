"""`presence bench`, and the tools that it shares with the benchmarks of the repository."""
