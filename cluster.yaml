# A presence cluster on machines of your own, for Ray's launcher:
#
#     ray up cluster.yaml
#     ray exec cluster.yaml '~/presence-actors/.venv/bin/presence up --address auto --host 0.0.0.0 \
#         --jwt-key-file KEY'
#     ray down cluster.yaml
#
# One such cluster is one zone: one failure domain, inside one network. Never stretch it over a link
# that breaks: where a cut lasts longer than Ray's patience, Ray ends the actors on one side. Zones
# are separate clusters.
#
# KEY is a file on the head: the key of the clients' tokens, 32 bytes or more, at mode 0600.
#
# Needs on every machine: Python 3.11, make, rsync, and the user below with your key. Needs here: a
# token, made once by `ray get-auth-token --generate`; then `chmod 600 ~/.ray/auth_token`, and
# `export RAY_AUTH_MODE=token` in each shell that talks to the cluster.

cluster_name: presence-zone-a

provider:
  type: local
  # Addresses in a private network. Ray runs what it is told, so none of its ports may be open to
  # others; clients reach the gateways' ports only.
  head_ip: 10.0.0.1
  worker_ips: [10.0.0.2, 10.0.0.3]

auth:
  ssh_user: presence
  ssh_private_key: ~/.ssh/presence_cluster

# All of them, always: machines of one's own do not come and go with load.
min_workers: 2
max_workers: 2

# The token is copied from the machine that launches; it stands in no file of the project.
# The launcher warns that it is a file and not a folder; it is copied correctly all the same.
file_mounts:
  ~/.ray/auth_token: ~/.ray/auth_token
  ~/presence-actors: .

rsync_exclude:
  - .git
  - .venv
  - build

setup_commands:
  # A token that others on the machine can read protects nothing.
  - chmod 600 ~/.ray/auth_token
  - make -C ~/presence-actors venv
  # The launcher says just `ray`: without it in the path of a login shell, `ray down` would leave the
  # processes running and say nothing.
  - mkdir -p ~/.local/bin && ln -sf ~/presence-actors/.venv/bin/ray ~/.local/bin/ray
  - grep -qs presence-actors ~/.profile || echo 'PATH=$HOME/.local/bin:$PATH # presence-actors' >> ~/.profile

# What the settings below are for, the same on each node unless said otherwise:
#   ulimit -n                         a gateway holds a descriptor per client; the usual 1024 is too few
#   RAY_AUTH_MODE=token               whoever reaches a port of Ray can run code, so ask for the token
#   RAY_enable_autoscaler_v2=0        (head) the new autoscaler takes the head of a local cluster for a
#                                     stranger: it starts one worker less and asks for it for ever
#   RAY_gcs_rpc_server_reconnect_timeout_s=600
#                                     nodes wait ten minutes for a head that restarts, not one
#   RAY_health_check_*                (head) a node counts as dead after about 15 s of silence: longer
#                                     than a hiccup, sooner than the default minute. Presence itself
#                                     does not wait for this: its own links notice within a second
#   RAY_worker_niceness=0             actors run at the priority of other programs; Ray's default, 15,
#                                     lets links break on a busy machine
#   RAY_memory_monitor_refresh_ms=0   Ray ends no actors when another program takes the memory
#   RAY_task_events_report_interval_ms=0
#                                     nobody looks at single calls; reporting them costs 8 % of each
#   --object-store-memory             data goes over links of our own and not through Ray's store, so
#                                     100 MB is plenty; the default takes 30 % of the memory
#   --dashboard-host=127.0.0.1        (head) open to the machine itself only; look through `ray dashboard`
#   --disable-usage-stats             (head) no statistics are reported to Ray's makers
#   RAY_USAGE_STATS_REPORT_URL=       (head) nor that they are switched off
#   --resources                       names the zone, so that `ray status` says which cluster this is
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
