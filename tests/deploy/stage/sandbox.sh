# sandbox.sh offline|online WORK COMMAND...
#
# Runs a command in new namespaces, with WORK/tools as / and WORK as /w. All its processes and mounts
# end with it. Only `online` shares the machine's network, to pull and build images.
set -eu
mode=$1 work=$2
shift 2

if [ $$ != 1 ]; then
    # systemd needs a cgroup. This one is below the caller's, whose limits still apply.
    group=$(findmnt -nft cgroup2 -o TARGET)$(sed -n 's/^0:://p' /proc/self/cgroup)/dynamo-deploy-$$
    mkdir "$group"
    trap 'find "$group" -depth -type d -delete' EXIT
    [ "$mode" = online ] || network=--net
    (
        echo 0 >"$group/cgroup.procs"
        exec timeout --foreground --signal=KILL 1h \
            unshare --mount --pid --uts --ipc --cgroup ${network:-} --fork --kill-child bash "$0" "$mode" "$work" "$@"
    )
    exit
fi

mount --bind "$work/tools" "$work/tools"
cd "$work/tools"
mkdir -p w old
mount --bind "$work" w
mount -t proc proc proc
mount -rt sysfs sys sys
mount -t cgroup2 none sys/fs/cgroup
mount --rbind /dev dev
for each in run tmp dev/shm; do mount -t tmpfs none $each; done
echo '127.0.0.1 localhost' >etc/hosts
if [ "$mode" = online ]; then cat /etc/resolv.conf; else echo 'nameserver 127.0.0.1'; fi >run/resolv.conf
mount --bind run/resolv.conf etc/resolv.conf
pivot_root . old
cd /w/repo
hash -r
umount --lazy /old
mount --make-rshared /
[ "$mode" = online ] || ip link set lo up

files=$(ulimit -Hn)
cat >/etc/containers/containers.conf <<END
[containers]
cgroups = "disabled"
pids_limit = 0
log_driver = "k8s-file"
keyring = false
default_ulimits = ["nofile=$files:$files", "nproc=4096:4096"]
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
pull_policy = "never"
END
[ "$files" -ge 65536 ] || sed -i "s/nofile: 65536/nofile: $files/" deploy/compose/{,dynamodb/}compose.yml
exec env -i HOME=/root LANG=C.UTF-8 PATH=/usr/local/bin:/usr/sbin:/usr/bin DYNAMO_DEPLOY_SANDBOX=1 catatonit -- "$@"
