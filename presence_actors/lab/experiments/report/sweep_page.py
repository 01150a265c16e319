def write_sweep(sweep, folder, *, plots):
    pass
