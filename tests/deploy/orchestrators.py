"""Start nodes as Kubernetes, Compose and systemd would, with the commands in deploy/."""

import json
import re
import shlex
import shutil
import sys
from functools import partial
from pathlib import Path
from typing import Protocol

from containers import Container, Engine, eventually
from deploy_files import (
    DEPLOY,
    UNIT,
    Document,
    read_compose,
    read_image_commands,
    read_unit,
    render_chart,
)

from dynamo.model.workers import name_worker
from dynamo.util.addresses import format_address

CLIENT = """
import sys
from dynamo_client.sync import connect

with connect(sys.argv[1], timeout_ms=10_000) as db:
    cart = db.table("cart")
    for number in range(100):
        if sys.argv[2] == "write":
            cart.put(f"key {number}", f"canary {number}")
        assert cart.get(f"key {number}").values == [f"canary {number}"], number
"""
API_SERVER = """
import base64, http.server, json, pathlib, ssl

root = pathlib.Path("/var/lib/secrets")

class Handler(http.server.BaseHTTPRequestHandler):
    def reply(self, status, data):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body := json.dumps({"data": data}).encode())))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        files = [*root.glob(self.path.rpartition("/")[2] + "/*")]
        data = {file.name: base64.b64encode(file.read_bytes()).decode() for file in files}
        self.reply(200 if files else 404, data)

    def do_POST(self):
        secret = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        (directory := root / secret["metadata"]["name"]).mkdir()
        for name, value in secret["data"].items():
            (directory / name).touch(0o640)
            (directory / name).write_bytes(base64.b64decode(value))
        self.reply(201, {})

server = http.server.HTTPServer(("", 6443), Handler)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("/etc/account/node.api.crt", "/etc/account/node.api.key")
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
"""
"""Stores each Secret as a directory. test_chart_on_api_server.py uses a real server."""


class Orchestrator(Protocol):
    engine: Engine
    seeds: str
    client_env: dict[str, str]
    client_mounts: dict[str, Path]

    def name(self, index: int) -> str:
        """Return the name of the node with this index, counted from 0."""

    def start(self, name: str) -> None:
        """Start a node on a new address, with the volume of that name."""

    async def is_ready(self, name: str) -> bool:
        """Run the deployment's own health check."""

    async def scale(self, replicas: int) -> None:
        """Change the number of nodes as the deployment guide says."""


def client_of(site: Orchestrator) -> Container:
    """Return a container in which `dynamo` reaches the cluster as an administrator."""
    env = {"DYNAMO_SEEDS": site.seeds, **site.client_env}
    return site.engine.containers.get("client") or site.engine.create(
        "client", site.client_mounts, env
    )


async def use_items(site: Orchestrator, action: str) -> None:
    """`write` or `read` a hundred items, and check their values."""
    await client_of(site).check("python", "-c", CLIENT, site.seeds, action)


async def until_members(site: Orchestrator, replicas: int, workers: int = 1) -> Document:
    """Wait until exactly the first `replicas` nodes are ready members; return their status."""
    names, nodes = [site.name(index) for index in range(replicas)], {}
    members = [name_worker(name, index) for name in names for index in range(workers)]

    async def is_ready(name: str) -> bool:
        assert site.engine.containers[name].processes[0].status is None, f"{name} has exited"
        return await site.is_ready(name)

    for name in names:
        await eventually(partial(is_ready, name), f"{name} is ready")

    async def is_settled() -> bool:
        _, out = await client_of(site).run("dynamo", "--timeout-ms=10000", "--json", "status")
        nodes.clear()
        nodes.update(json.loads(out).get("nodes", {}))
        states = {name: (node["state"], node.get("change")) for name, node in nodes.items()}
        return states == dict.fromkeys(members, ("serving", None))

    await eventually(is_settled, f"the members are {members}")
    return nodes


class Kubernetes:
    """The StatefulSet controller, the kubelet and Helm's hooks, for the rendered chart."""

    seeds = "dynamo.shop.svc.cluster.local:7400"

    def __init__(self, engine: Engine, values: Document, secrets: dict[str, Path]) -> None:
        self.engine, self.values, self._secrets = engine, values, secrets
        self._objects: dict[tuple[str, str], Document] = {}
        self.client_env: dict[str, str] = {}
        self.client_mounts: dict[str, Path] = {}

    def name(self, index: int) -> str:
        return f"dynamo-{index}"

    def start(self, name: str) -> None:
        spec = self._objects["StatefulSet", "dynamo"]["spec"]
        names = [f"{name}.{spec['serviceName']}.shop.svc.cluster.local", self.seeds.split(":")[0]]
        fields = {
            "metadata.name": name,
            "spec.nodeName": f"worker-{int(name[-1]) % 3}",
            "metadata.labels['topology.kubernetes.io/zone']": f"zone-{int(name[-1]) % 3}",
        }
        mounts, env, command = self._read_pod(spec["template"]["spec"], name, fields)
        self.engine.create(name, mounts, env, names).start(command)

    async def is_ready(self, name: str) -> bool:
        pod = self._objects["StatefulSet", "dynamo"]["spec"]["template"]["spec"]["containers"][0]
        container, probe = self.engine.containers[name], pod["readinessProbe"]["httpGet"]
        (port,) = [port["containerPort"] for port in pod["ports"] if port["name"] == probe["port"]]
        url = (
            f"{probe['scheme'].lower()}://{format_address(container.address, port)}{probe['path']}"
        )
        if not await container.succeeds("curl", "-fsk", url):
            return False
        await container.check(*pod["livenessProbe"]["exec"]["command"])
        return True

    async def scale(self, replicas: int) -> None:
        objects = render_chart({**self.values, "replicas": replicas})
        await self.run_hook(objects)  # Argo CD runs it before the first install too.
        self._objects = objects
        config = objects["ConfigMap", "dynamo"]["data"]["cluster.yml"]
        (self.engine.volume("config") / "cluster.yml").write_text(config)
        await _run_exactly(self, replicas)

    def start_deployment(self, name: str, env: dict[str, str]) -> Container:
        """Start one pod of a Deployment. `env` stands for the Secrets in its `envFrom`."""
        pod = self._objects["Deployment", name]["spec"]["template"]["spec"]
        mounts, own_env, command = self._read_pod(pod, name, {})
        container = self.engine.create(name, mounts, own_env | env)
        container.start(command)
        return container

    async def run_pre_stop(self, name: str) -> tuple[int, str]:
        pod = self._objects["StatefulSet", "dynamo"]["spec"]["template"]["spec"]["containers"][0]
        command = pod["lifecycle"]["preStop"]["exec"]["command"]
        return await self.engine.containers[name].run(*command)

    async def run_hook(self, objects: dict[tuple[str, str], Document]) -> None:
        if job := objects.get(("Job", "dynamo-tls")):
            await self._start_api_server()
            await self._run_job(job["spec"]["template"]["spec"])
            self._secrets |= {each.name: each for each in self.engine.volume("secrets").iterdir()}
        for name in ("dynamo-check", "dynamo-scale-down"):
            if job := objects.get(("Job", name)):
                await self._run_job(job["spec"]["template"]["spec"])

    async def _start_api_server(self) -> None:
        if "kubernetes" in self.engine.containers:
            return
        account = self.engine.volume("account")
        (account / "token").write_text("token")
        mounts = {"/etc/account": account, "/var/lib/secrets": self.engine.volume("secrets")}
        server = self.engine.create("kubernetes", mounts)
        for words in (["create-ca"], ["create-node", "api", "--host=kubernetes"]):
            await server.check("dynamo-node", "certs", *words, "--dir=/etc/account")
        server.start(["python", "-c", API_SERVER])
        await eventually(partial(server.succeeds, "curl", "-sk", "https://localhost:6443/x"), "API")

    async def _run_job(self, job: Document) -> None:
        self.client_mounts, self.client_env, command = self._read_pod(job, "hook", {})
        api = {"KUBERNETES_SERVICE_HOST": "kubernetes", "KUBERNETES_SERVICE_PORT": "6443"}
        hook = self.engine.create("hook", self.client_mounts, self.client_env | api)
        try:
            await hook.check(*command)
        finally:
            await self.engine.remove("hook")

    def _read_pod(
        self, pod: Document, name: str, fields: dict[str, str]
    ) -> tuple[dict[str, Path], dict[str, str], list[str]]:
        (container,) = pod["containers"]
        sources = {"data": self.engine.volume(name)}
        for volume in pod.get("volumes", ()):
            if "secret" in volume:
                sources[volume["name"]] = self._secrets[volume["secret"]["secretName"]]
            elif "configMap" in volume:
                sources[volume["name"]] = self.engine.volume("config")
            elif "projected" in volume:
                sources[volume["name"]] = self.engine.volume("account")
        mounts = {
            mount["mountPath"]: sources[mount["name"]]
            for mount in container.get("volumeMounts", ())
            if mount["mountPath"] != "/tmp"
        }
        env = {
            each["name"]: each.get("value") or fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
            for each in container.get("env", ())
        }
        command = [re.sub(r"\$\((\w+)\)", lambda m: env[m[1]], x) for x in container["command"]]
        return mounts, env, command


class _SharedFile:
    """Hosts n1, n2, … with one cluster.yml, which an operator edits to scale."""

    seeds = "n1:7400,n2:7400,n3:7400"

    def __init__(self, engine: Engine, template: str) -> None:
        self.engine, self._template = engine, template
        self.config = engine.volume("config") / "cluster.yml"
        self.config.write_text(self._template)
        self.client_env: dict[str, str] = {}
        self.client_mounts: dict[str, Path] = {}

    def name(self, index: int) -> str:
        return f"n{index + 1}"

    async def is_ready(self, name: str) -> bool:
        return await self.engine.containers[name].succeeds(*read_image_commands()[0])

    async def scale(self, replicas: int) -> None:
        for name in map(self.name, range(replicas, 9)):
            if name in self.engine.containers:
                leave = ("member", "commit", "leave", name, "--wait")
                await client_of(self).check("dynamo", "--timeout-ms=10000", *leave)
        last = "  n3: {address: n3}\n"
        added = [last.replace("n3", self.name(index)) for index in range(3, replicas)]
        self.config.write_text(self._template.replace(last, "".join([last, *added])))
        await self.prepare()
        await _run_exactly(self, replicas)

    async def prepare(self) -> None:
        """Run whatever must precede the nodes."""


class Compose(_SharedFile):
    """The node services, with the image's default command. Further nodes are copies of n1."""

    def __init__(self, engine: Engine, *files: str) -> None:
        self.model = read_compose(*files)
        super().__init__(engine, Path(self.model["configs"]["cluster"]["file"]).read_text())

    def start(self, name: str) -> None:
        services = self.model["services"]
        service = services.get(name) or json.loads(json.dumps(services["n1"]).replace("n1", name))
        assert not service.get("command"), "nodes run the image's command"
        self.client_env = service.get("environment", {})
        self.client_mounts = self.mounts_of(service)
        container = self.engine.create(
            service["hostname"], self.client_mounts, self.client_env, [name], "/var/lib/dynamo"
        )
        self.client_mounts = {k: v for k, v in self.client_mounts.items() if k != "/var/lib/dynamo"}
        container.start(read_image_commands()[1])

    def start_service(self, name: str) -> Container:
        """Start a service that has a command of its own."""
        service = self.model["services"][name]
        container = self.engine.create(name, self.mounts_of(service), service["environment"])
        container.start(service["command"])
        return container

    async def prepare(self) -> None:
        for name in self.model["services"]["n1"].get("depends_on", ()):
            service = self.model["services"][name]
            container = self.engine.create(name, self.mounts_of(service))
            await container.check(*service["command"])
            await self.engine.remove(name)

    def mounts_of(self, service: Document) -> dict[str, Path]:
        mounts = {config["target"]: self.config for config in service.get("configs", ())}
        for volume in service.get("volumes", ()):
            is_named = volume["type"] == "volume"
            source = self.engine.volume(volume["source"]) if is_named else Path(volume["source"])
            mounts[volume["target"]] = source
        return mounts


class Systemd(_SharedFile):
    """The unit's ExecStart, on one host per node. By default the nodes have no TLS."""

    def __init__(self, engine: Engine, workers: int = 1) -> None:
        template = (DEPLOY / "compose/cluster.yml").read_text()
        super().__init__(engine, template.replace("node: {", f"node: {{workers: {workers}, "))
        self.environment = {"DYNAMO_NODE_ALLOW_UNAUTHENTICATED": "1"}
        """The file /etc/dynamo/environment."""

    def start(self, name: str) -> None:
        unit = dict(re.findall(r"^(\w+)=(.*)$", UNIT.read_text(), re.MULTILINE))
        mounts = {
            "/opt/dynamo/bin": Path(sys.executable).parent,
            "/etc/dynamo": self.config.parent,
            f"/var/lib/{unit['StateDirectory']}": self.engine.volume(name),
        }
        container = self.engine.create(name, mounts, self.environment, (), unit["WorkingDirectory"])
        container.start(shlex.split(unit["ExecStart"].replace("%i", name)))

    def start_unit(self, name: str, settings: dict[str, str]) -> Container:
        """Start a further unit with these settings in its environment file, and no TLS."""
        command, _ = read_unit(name, settings)
        mounts = {"/opt/dynamo/bin": Path(sys.executable).parent}
        mounts["/var/lib/dynamo"] = self.engine.volume(name)
        container = self.engine.create(name, mounts, {"DYNAMO_SEEDS": self.seeds, **settings})
        container.start(command)
        return container


async def _run_exactly(site, replicas: int) -> None:
    """Start the missing nodes; stop the surplus ones and delete their volumes."""
    for index in range(9):
        name = site.name(index)
        if index < replicas and name not in site.engine.containers:
            site.start(name)
        elif index >= replicas and name in site.engine.containers:
            assert await site.engine.remove(name) == 0
            shutil.rmtree(site.engine.volume(name))
