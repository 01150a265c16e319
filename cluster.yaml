# Runs a presence cluster on your own machines with Ray's cluster launcher, `ray up`.
# "Several machines" in docs/operating.md has the steps to start, upgrade and stop it.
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
  # The launcher copies this private key to the head, so use it for nothing else.
  ssh_private_key: ~/.ssh/presence_cluster

# Always use all machines: a fixed set of machines does not scale with load.
min_workers: 2
max_workers: 2

# Every machine gets Ray's token, and the archive that deploy/pack makes.
file_mounts:
  ~/.ray/auth_token: ~/.ray/auth_token
  ~/packed: build/release

setup_commands:
  # Other users of the machine must not be able to read the token.
  - chmod 600 ~/.ray/auth_token
  - >-
    set -e; unpacked=$(mktemp -d); tar -xf ~/packed/presence.tar -C $unpacked;
    bash $unpacked/deploy/install ~/releases; rm -r $unpacked
  - mkdir -p ~/.local/bin
  - ln -sf ~/releases/current/{.venv/bin/{ray,presence},deploy/{ray-node,all-machines}} ~/.local/bin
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
  - |
    # ray-node runs ray start. Without these two words, the launcher warns that nothing will.
    RAY_enable_autoscaler_v2=0 ~/releases/current/deploy/ray-node --background head \
      --autoscaling-config=~/ray_bootstrap_config.yaml

worker_start_ray_commands:
  - ~/releases/current/deploy/ray-node --background worker $RAY_HEAD_IP
