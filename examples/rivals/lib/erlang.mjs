// What the rivals on Erlang share.

/** Returns the flags for the node of a site. */
export const erlangFlags = ({ site, addresses }) => [
  // The machines' network is private.
  ...["-name", `rival@${addresses[site]}`, "-setcookie", "rival"],
  // Many machines share a few cores, on which idle schedulers would spin.
  ..."+S 1 +SDio 1 +sbwt none +sbwtdcpu none +sbwtdio none".split(" "),
  // Otherwise one broken link makes healthy nodes drop each other.
  ..."-kernel prevent_overlapping_partitions false".split(" "),
]
