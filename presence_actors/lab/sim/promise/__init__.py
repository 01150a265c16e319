"""The users and watchers of a run, and the judge of the promise, which sees no internals.

`judge` compares a record of what users did with what watchers were told, and also serves the tests
on real machines. The other modules produce that record in the simulator.
"""
