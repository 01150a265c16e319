"""What a cluster has on this machine: addresses, a state folder and a local Ray. Imports no Ray."""
