# Runs a presence cluster on your own machines with Ray's cluster launcher:
#
#     ray up cluster.yaml
#     ray exec cluster.yaml '~/presence-actors/.venv/bin/presence up --address auto --host 0.0.0.0 \
#         --nodes 3 --jwt-key-file KEY'
#     ray down cluster.yaml
#
# One cluster is one zone: a single failure domain within one network. Never stretch it over an
# unreliable link: if a partition outlasts Ray's health checks, Ray kills the actors on one side.
# Use a separate cluster for each zone.
#
# `--nodes 3` puts one process with a worker and a gateway on each of the three machines.
# Each machine stores its users' records in ~/.local/state/presence-actors; --data DIR changes that.
# KEY is a file on the head with the key of client tokens: 32 bytes or more, mode 0600.
#
# Every machine needs Python 3.11, make, rsync, and the user below with your SSH key. The launching
# machine needs a token: run `ray get-auth-token --generate` and `chmod 600 ~/.ray/auth_token` once,
# and `export RAY_AUTH_MODE=token` in each shell that connects to the cluster.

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
  - mkdir -p ~/.local/bin && ln -sf ~/presence-actors/.venv/bin/ray ~/.local/bin/ray
  - grep -qs presence-actors ~/.profile || echo 'PATH=$HOME/.local/bin:$PATH # presence-actors' >> ~/.profile

# Reasons for the settings below. They apply to every node unless marked (head):
#   ulimit -n                         a gateway needs a descriptor per client; the usual 1024 is too few
#   RAY_AUTH_MODE=token               without a token, access to a port of Ray allows running code
#   RAY_enable_autoscaler_v2=0        (head) autoscaler v2 does not recognise a local cluster's head:
#                                     it starts one worker too few and keeps requesting it forever
#   RAY_gcs_rpc_server_reconnect_timeout_s=600
#                                     nodes wait ten minutes instead of one for a restarting head
#   RAY_health_check_*                (head) a node counts as dead after about 15 s of silence: longer
#                                     than a brief stall, sooner than the default minute. Presence does
#                                     not wait for this: peer links detect a failure within 1.5 s
#   RAY_worker_niceness=0             actors run at normal priority; with Ray's default of 15, links
#                                     time out on a busy machine
#   RAY_memory_monitor_refresh_ms=0   Ray kills no actors when another program exhausts the memory
#   RAY_task_events_report_interval_ms=0
#                                     task events are unused; reporting them costs 8 % of each call
#   --object-store-memory             data travels over peer links, not through Ray's object store, so
#                                     100 MB is plenty; the default takes 30 % of the memory
#   --dashboard-host=127.0.0.1        (head) listens on loopback only; open it with `ray dashboard`
#   --disable-usage-stats             (head) sends no usage statistics to Ray's developers
#   RAY_USAGE_STATS_REPORT_URL=       (head) also suppresses the report that statistics are disabled
#   --resources                       names the zone, so that `ray status` identifies the cluster
#                                     and an actor can be pinned to it
#   --port=6379                       (head) below 10000: Ray's own workers use 10002 to 19999
head_start_ray_commands:
  - ray stop
  - >-
    ulimit -n 65536;
    RAY_AUTH_MODE=token
    RAY_enable_autoscaler_v2=0
    RAY_gcs_rpc_server_reconnect_timeout_s=600
    RAY_health_check_initial_delay_ms=5000
    RAY_health_check_period_ms=1000
    RAY_health_check_timeout_ms=2000
    RAY_health_check_failure_threshold=5
    RAY_worker_niceness=0
    RAY_memory_monitor_refresh_ms=0
    RAY_task_events_report_interval_ms=0
    RAY_USAGE_STATS_REPORT_URL=
    ray start --head --port=6379
    --resources='{"zone_a": 1000}'
    --object-store-memory=100000000
    --autoscaling-config=~/ray_bootstrap_config.yaml
    --dashboard-host=127.0.0.1
    --disable-usage-stats

worker_start_ray_commands:
  - ray stop
  - >-
    ulimit -n 65536;
    RAY_AUTH_MODE=token
    RAY_gcs_rpc_server_reconnect_timeout_s=600
    RAY_worker_niceness=0
    RAY_memory_monitor_refresh_ms=0
    RAY_task_events_report_interval_ms=0
    ray start --address=$RAY_HEAD_IP:6379
    --resources='{"zone_a": 1000}'
    --object-store-memory=100000000
