# Sourced by the CI scripts. Each function takes PROGRAM or PROGRAM=PACKAGE arguments, installs the
# programs that are not on PATH, and fails if one is still missing.

tools="${XDG_CACHE_HOME:-$HOME/.cache}/dynamo-kv/tools"
PATH="$PATH:/usr/sbin:/sbin:$tools/bin"

list_missing() {
    for each in "$@"; do
        command -v "${each%%=*}" >/dev/null || printf '%s ' "${each#*=}"
    done
}

require() {
    missing=$(list_missing "$@")
    if [ -n "$missing" ]; then
        echo "$0: programs are missing; install these packages: $missing" >&2
        exit 1
    fi
}

install_from_conda_forge() {
    missing=$(list_missing "$@")
    if [ -n "$missing" ] && command -v micromamba >/dev/null; then
        if [ -d "$tools/conda-meta" ]; then action=install; else action=create; fi
        micromamba "$action" --quiet --yes --prefix "$tools" --override-channels --channel conda-forge $missing
    fi
    require "$@"
}

install_from_debian() (
    missing=$(list_missing "$@")
    if [ -n "$missing" ] && [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
        # Without a policy, Debian starts each server that it installs.
        policy=/usr/sbin/policy-rc.d
        if [ ! -e "$policy" ]; then
            trap 'rm -f "$policy"' EXIT
            printf '#!/bin/sh\nexit 101\n' >"$policy"
            chmod +x "$policy"
        fi
        apt-get update -q
        DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends $missing
    fi
    require "$@"
)
