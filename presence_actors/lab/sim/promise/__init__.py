"""The scenario `promise`: machines fail under Ray, and a judge without internals watches.

`judge` compares a record of what users did with what watchers were told, and also serves the tests
on real machines. The other modules produce that record in the simulator; start with `scenario`.
"""
