# What the gate and the long run share: a fresh environment, timed stages, and Debian's programs.
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit

# The caller's environment must not affect the result.
unset PYTHONPATH PYTHONHOME PYTHONSTARTUP PYTHONDONTWRITEBYTECODE VIRTUAL_ENV HYPOTHESIS_PROFILE
unset MAKEFLAGS MFLAGS MAKELEVEL ARGS
for name in $(compgen -e | grep -E '^(RAY|PRESENCE)_' || true); do unset "$name"; done
# With CI=true, a test fails instead of skipping if its program is missing.
export CI=true RAY_USAGE_STATS_ENABLED=0 PYTEST_ADDOPTS="--cpu-times=30 --failures-at-once"

scratch=$(mktemp -d) spare=
trap '[[ -z $spare ]] || kill -- "-$spare" 2>/dev/null || true; rm -rf "$scratch"' EXIT
export VENV="$scratch/venv" ENVIRONMENTS="$scratch"

# stage NAME COMMAND...
stage() {
  local name=$1 began=$SECONDS status=0
  shift
  printf '\n==> %s: %s\n' "$name" "$*"
  "$@" || status=$?
  printf '<== %s: %d s (%d s so far)\n' "$name" $((SECONDS - began)) "$SECONDS"
  return "$status"
}

# start_spare SCRIPT. Runs it in the background, on the CPU time that all else leaves.
# Linux may share the cores among sessions before it looks at priorities, so it gets a session of its
# own, with the least weight. A test can wait long for a core there; its timeout is only for hangs.
start_spare() {
  PYTEST_TIMEOUT=3600 setsid chrt --idle 0 bash -uo pipefail -c \
    "$(declare -f); SECONDS=$SECONDS; { echo 19 >/proc/self/autogroup; } 2>/dev/null; $1" &
  spare=$!
}

await_spare() {
  local status=0
  wait "$spare" || status=$?
  spare=
  return "$status"
}

# Installs the Debian packages of the programs or paths that are missing. Arguments add to the list.
programs() {
  local line missing=()
  for line in "nginx nginx-light" "redis-server redis-server" "npm nodejs npm" \
    "chromium chromium fonts-dejavu-core" "promtool prometheus" "ip iproute2" "systemd-analyze systemd" "$@"; do
    command -v "${line%% *}" >/dev/null || [[ $line == /* && -e ${line%% *} ]] ||
      read -ra missing <<<"${missing[*]} ${line#* }"
  done
  ((${#missing[@]})) || return 0
  if ((EUID)) || ! command -v apt-get >/dev/null; then
    echo "Install these packages first (their names are Debian's): ${missing[*]}" >&2
    return 1
  fi
  apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}"
}

# pip, and apt with npm, use one core each and wait for downloads, so they run side by side.
install() {
  local status=0
  make venv &
  { programs "$@" && make node-packages; } || status=$?
  wait $! && return "$status"
}
