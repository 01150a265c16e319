# Runs a presence cluster on your own machines with Ray's cluster launcher:
#
#     ray up cluster.yaml
#     ray exec cluster.yaml 'presence up --address auto --machines 3'
#
# docs/operating.md says what the machines need, what happens when one is lost, and how to stop.
#
# One cluster is one zone: a single failure domain within one network. Never stretch it over an
# unreliable link: if a partition outlasts Ray's health checks, Ray kills the actors on one side.
# Use a separate cluster for each zone.

cluster_name: presence-zone-a

provider:
  type: local
  # Use addresses in a private network. Ray executes any code it receives, so never expose its
  # ports. Clients need only the gateways' ports.
  head_ip: 10.0.0.1
  worker_ips: [10.0.0.2, 10.0.0.3]

auth:
  ssh_user: presence
  ssh_private_key: ~/.ssh/presence_cluster

# Always use all machines: a fixed set of machines does not scale with load.
min_workers: 2
max_workers: 2

# The token is copied from the launching machine and is not stored in the project.
# The launcher warns that it is a file and not a folder, but copies it correctly.
file_mounts:
  ~/.ray/auth_token: ~/.ray/auth_token
  ~/presence-actors: .

rsync_exclude:
  - .git
  - .venv
  - build

setup_commands:
  # Other users of the machine must not be able to read the token.
  - chmod 600 ~/.ray/auth_token
  - make -C ~/presence-actors venv
  # The launcher runs plain `ray`. If that is not on a login shell's PATH, `ray down` silently
  # leaves the processes running.
  - mkdir -p ~/.local/bin && ln -sf ~/presence-actors/.venv/bin/{ray,presence} ~/.local/bin
  - >-
    grep -qs PRESENCE_CONFIG ~/.profile ||
    echo 'export PATH=~/.local/bin:$PATH RAY_AUTH_MODE=token PRESENCE_CONFIG=~/presence.toml'
    >> ~/.profile

# deploy/ray-node applies the settings of deploy/ray.env, and restarts Ray when it fails. On the head
# it also runs Redis or Valkey, which stores the state of Ray's control service: on loopback, with a
# password, in ~/.local/state/presence-ray. It leaves a running Ray alone, so `ray up` is safe to
# repeat.
#
# The autoscaler starts the workers, also after they reboot. Its version 2 does not recognise a local
# cluster's head: it starts one worker too few, and keeps requesting it.
head_start_ray_commands:
  - >-
    RAY_enable_autoscaler_v2=0 ~/presence-actors/deploy/ray-node --background head
    --autoscaling-config=~/ray_bootstrap_config.yaml

worker_start_ray_commands:
  - ~/presence-actors/deploy/ray-node --background worker $RAY_HEAD_IP
