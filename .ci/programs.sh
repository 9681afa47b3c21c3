# Sourced by the CI scripts. Each install_from function takes PROGRAM or PROGRAM=PACKAGE arguments, installs
# the programs that are not on PATH, and fails if one is still missing.

tools="${XDG_CACHE_HOME:-$HOME/.cache}/dynamo-kv/tools"
PATH="$tools/nodejs:$PATH:/usr/sbin:/sbin:$tools/bin"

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

add_conda_packages() {
    if [ -d "$tools/conda-meta" ]; then action=install; else action=create; fi
    micromamba "$action" --quiet --yes --prefix "$tools" --override-channels --channel conda-forge "$@"
}

install_from_conda_forge() {
    missing=$(list_missing "$@")
    if [ -n "$missing" ] && command -v micromamba >/dev/null; then
        add_conda_packages $missing
    fi
    require "$@"
}

NODEJS_VERSION=26

has_nodejs() {
    command -v npm >/dev/null &&
        node -e "process.exit(parseInt(process.versions.node) < $NODEJS_VERSION ? 1 : 0)" 2>/dev/null
}

# A distribution's Node.js may be too old, so links to the installed one come first on PATH.
install_nodejs() {
    if ! has_nodejs && command -v micromamba >/dev/null; then
        add_conda_packages "nodejs=$NODEJS_VERSION"
        mkdir -p "$tools/nodejs"
        ln -sf "$tools/bin/node" "$tools/bin/npm" "$tools/nodejs"
        hash -r
    fi
    if ! has_nodejs; then
        echo "$0: npm or Node.js $NODEJS_VERSION is missing; install them, or micromamba" >&2
        exit 1
    fi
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
