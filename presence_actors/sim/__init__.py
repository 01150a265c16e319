"""The names of the simulator that the manual shows. Its code is in `presence_actors.lab.sim`."""
