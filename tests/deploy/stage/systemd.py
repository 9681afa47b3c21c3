"""Follow the guide for systemd, on three hosts that systemd-nspawn boots."""

from pathlib import Path

from stage.guide import ROOT, read_block
from stage.shell import run, start, under_load, wait_until

HOSTS = {f"n{number}": f"198.18.0.{number}" for number in (1, 2, 3)}
LOGIN = "cd /w/repo; export PATH=/opt/python/bin:$PATH PIP_NO_INDEX=1 PIP_FIND_LINKS=/w/wheels\n"
BACKUPS = "/var/lib/dynamo/backups"
AS_ADMINISTRATOR = (
    "--user 0 --volume /w/repo/certs:/certs:ro "
    "--env DYNAMO_TLS_CA=/certs/ca.crt --env DYNAMO_TLS_CERT=/certs/client.root.crt"
)
FURTHER_UNITS = f"""
/opt/dynamo/bin/pip install -c requirements.lock "$(echo dist/*.whl)[dynamodb,backup]"
cp deploy/systemd/dynamo-{{ddb,backup}}.service /etc/systemd/system/
install -g dynamo -m 0640 -t /etc/dynamo/certs certs/client.root.*
tee /etc/dynamo/dynamodb.environment >/etc/dynamo/backup <<END
DYNAMO_SEEDS=n1:7400,n2:7400
DYNAMO_TLS_CA=/etc/dynamo/certs/ca.crt
DYNAMO_TLS_CERT=/etc/dynamo/certs/client.root.crt
END
echo BACKUP_LOCATION={BACKUPS} >>/etc/dynamo/backup
printf '[Service]\\nReadWritePaths=/var/lib/dynamo\\n' | systemctl edit --stdin dynamo-backup
systemctl enable --now dynamo-ddb
"""


def run_units() -> None:
    (ROOT / "cluster.yml").write_text(read_block("Write cluster.yml", "yaml"))
    run(read_block("Create the certificates"))
    run("rm -rf /w/hosts; ip link add br0 up type bridge; ip addr add 198.18.0.254/24 dev br0")
    try:
        for host in HOSTS:
            _boot(host)
        _install()
        _restart()
    except Exception:
        run("cat /tmp/background.log")
        for host in HOSTS:
            run(f"ssh {host} journalctl --lines 30 --unit 'dynamo*' || true")
        raise


def _boot(host: str) -> None:
    at = f"/w/hosts/{host}"
    run(f"""
        ip netns add {host}
        ip link add to-{host} up master br0 type veth peer eth0 netns {host}
        ip -n {host} link set lo up
        ip -n {host} link set eth0 up
        ip -n {host} addr add {HOSTS[host]}/24 dev eth0
        mkdir -p {at}/{{upper,work,root}} /sys/fs/cgroup/{host}
        mount -t overlay none -o lowerdir=/w/tools,upperdir={at}/upper,workdir={at}/work {at}/root
        rm -rf {at}/root/etc/systemd/system/*.wants
        cp /etc/resolv.conf {at}/root/etc
        echo {host} >{at}/root/etc/hostname
    """)
    names = HOSTS | {"localhost": "127.0.0.1", host: "127.0.1.1"}  # as Debian's installer does
    Path(at, "root/etc/hosts").write_text("".join(f"{ip} {name}\n" for name, ip in names.items()))
    start(
        f"echo 0 >/sys/fs/cgroup/{host}/cgroup.procs; "
        f"exec systemd-nspawn --boot --directory {at}/root --machine {host} --register=no "
        "--keep-unit --console=passive --link-journal=no --rlimit=NOFILE=1024:$(ulimit -Hn) "
        f"--network-namespace-path=/run/netns/{host} --bind-ro=/w/base/opt/python:/opt/python "
        "--bind-ro=/w/repo --bind-ro=/w/wheels"
    )
    wait_until(f"ssh {host} systemctl --quiet is-active multi-user.target")


def _install() -> None:
    """The gateway starts while two hosts are missing, so it has to wait for the cluster."""
    _install_node("n1")
    _run_on("n1", FURTHER_UNITS)
    wait_until("ssh n1 journalctl --unit dynamo-ddb | grep 'waiting for the cluster'")
    for host in ("n2", "n3"):
        run(f"ssh n1 tar -cC /opt dynamo | ssh {host} tar -xC /opt")  # saves pip most of its work
        _install_node(host)
    _wait_for_health()
    run("ssh n1 systemctl enable --now dynamo-backup")
    wait_until(f"dynamo backup list {BACKUPS} | grep restorable")


def _install_node(host: str) -> None:
    _run_on(host, read_block("systemd").replace("n1", host))


def _run_on(host: str, script: str) -> None:
    run(f"ssh {host} env PIP_QUIET=1 bash -ex", LOGIN + script)


def _restart() -> None:
    """Restart every node and then kill one, under load."""
    names = " ".join(f"--add-host {host}:{ip}" for host, ip in HOSTS.items())
    with under_load(f"--network host {names} {AS_ADMINISTRATOR}"):
        before = set(_show_nodes("InvocationID"))
        run(read_block("Restart the nodes", page="docs/operate/operations.md"))
        assert before.isdisjoint(_show_nodes("InvocationID")), "a node was not restarted"
        run("dynamo doctor --can-stop n2 --wait-s 600")
        run("ssh n2 systemctl kill --kill-whom=main --signal=KILL dynamo-node@n2")
        _wait_for_health()
    assert _show_nodes("NRestarts") == ["0", "1", "0"]
    for unit in ("dynamo-ddb", "dynamo-backup"):
        assert _show("n1", unit, "NRestarts") == "0"
        run(f"ssh n1 systemctl stop {unit}")
        assert _show("n1", unit, "Result") == "success"


def _wait_for_health() -> None:
    for ip in HOSTS.values():
        wait_until(f"curl -fsk https://{ip}:7600/health")
    wait_until("ssh n1 curl -fs http://127.0.0.1:8000/health")


def _show_nodes(name: str) -> list[str]:
    return [_show(host, f"dynamo-node@{host}", name) for host in HOSTS]


def _show(host: str, unit: str, name: str) -> str:
    return run(f"ssh {host} systemctl show --value --property {name} {unit}").strip()
