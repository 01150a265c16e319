"""The scenario `promise`: machines fail under Ray, and a judge without internals watches.

`record` has what users did and watchers were told, and `judge` compares the two. Both also serve
the tests on real machines. The other modules produce a record in the simulator.
"""
