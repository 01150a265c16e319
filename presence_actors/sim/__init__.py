"""The released names of the simulator. Its code is in `presence_actors.lab.sim`."""
