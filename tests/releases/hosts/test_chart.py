# SPDX-License-Identifier: Apache-2.0
"""An operator's year with the Helm chart, on Kubernetes with a real kubelet. Each test has a namespace, and can run alone."""

import json
import re

import pytest

from harness import unique
from harness.certificates import Authority
from harness.manual.examples import Examples
from releases.hosts.kubernetes import CHART, NODE, Operator, kubernetes
from releases.hosts.ledger import Ledger

pytestmark = pytest.mark.timeout(1800)

MANUAL = Examples("containers.md")
ANN = ("ann", "first secret")
ADMIN_PASSWORD = "correct horse"
USERS = "--set secret.create=true --set-file 'secret.data.users\\.yml=users.yml'"
CLUSTER = f"--set mode=cluster {USERS}"
RESTORE = "kubectl attach -i mq-corqtt-restore"
NOT_AUTHORIZED = (4, 5)


@pytest.fixture(scope="module")
def node(tmp_path_factory, current, previous):
    with kubernetes(tmp_path_factory.mktemp("kubernetes") / "box", current, previous) as box:
        yield box


@pytest.fixture
def operator(node, current):
    with Operator(node, unique("iot-").lower(), current) as found:
        yield found
        # pytest shows it if the test has failed
        print(found.report())


def set_password(operator, user, password):
    operator.run(f"corqtt passwd users.yml {user} --acl '#=readwrite'", f"{password}\n")


def ledger_of(operator, address=None):
    return Ledger(operator.box, [address or operator.address()], login=ANN)


def installed(operator, flags, chart=CHART):
    """Returns the ledger of a new release that admits ann."""
    set_password(operator, *ANN)
    operator.install(flags, chart)
    return ledger_of(operator)


def publish(host, user, password, port=1883):
    return f"mosquitto_pub -h {host} -p {port} -u {user} -P '{password}' -q 1 -t hello -m hello"


def hosts(operator):
    return [pod["status"]["podIP"] for pod in operator.get("pods --selector app.kubernetes.io/name=corqtt")["items"]]


def admits(operator, user, password):
    """Whether the pods admit the user. All must answer, and agree."""
    codes = {operator.attempt(publish(host, user, password)).returncode for host in hosts(operator)}
    assert codes == {0} or codes <= set(NOT_AUTHORIZED), codes
    return codes == {0}


def evict(operator, pod):
    namespace = operator.get(f"pod/{pod}")["metadata"]["namespace"]
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    before = operator.pods()[pod][0]
    operator.run(f"kubectl create --raw /api/v1/namespaces/{namespace}/pods/{pod}/eviction --filename -", json.dumps(eviction))
    operator.box.wait_until(f"uid=$(kubectl get pod/{pod} --output jsonpath={{.metadata.uid}}); test $uid != {before}")
    operator.await_pods(3)


def log_in(operator, pod="mq-corqtt-0"):
    """Replaces the first password of admin as the manual says, and writes the new one to admin.password."""
    (read,), (use,) = MANUAL["kubectl debug"], MANUAL["exec -it mq-corqtt-0"]
    logs = "kubectl logs --selector app.kubernetes.io/name=corqtt --prefix --tail=-1"
    (owner,) = set(re.findall(r"^\[pod/([\w-]+)/.*initial-password", operator.run(logs), re.MULTILINE))
    first = operator.terminal.run(read.replace("POD", owner)).split()[-1]
    operator.terminal.run(use.replace("mq-corqtt-0", pod), typed=f"{first}\n{ADMIN_PASSWORD}\n{ADMIN_PASSWORD}\n")
    operator.write("admin.password", f"{ADMIN_PASSWORD}\n")


def await_members(operator, count):
    """The cluster lists no other member, dead or alive. Needs `log_in`."""
    operator.await_pods(count)
    operator.run("kubectl exec -i mq-corqtt-0 -- corqtt ctl login < admin.password")
    operator.box.wait_until(f"test $(kubectl exec mq-corqtt-0 -- corqtt ctl nodes | grep -c ^mq-corqtt-) = {count}")


def is_open(operator, host, port):
    return operator.attempt(f"timeout 3 bash -c ': </dev/tcp/{host}/{port}'").returncode == 0


def outside_ports(operator):
    """The node's ports by the names that the Services give them."""
    ports = (port for service in operator.get("services")["items"] for port in service["spec"]["ports"])
    return {port["name"]: port["nodePort"] for port in ports if "nodePort" in port}


@MANUAL.runs("helm install mq", "Change settings", "Reach the broker from outside")
def test_install_change_a_setting_mistype_one_and_evict_a_pod(operator):
    assert "levle" in operator.refusal(f"helm install mq {CHART} --set config.log.levle=debug")
    operator.run("helm uninstall mq")
    (install,) = MANUAL["helm install mq"]
    operator.terminal.run(install.replace("REGISTRY/", "").replace("corqtt passwd", f"echo {ANN[1]} | corqtt passwd"))
    with ledger_of(operator) as ledger:
        change, typo = MANUAL["Change settings"]
        before = operator.pods()
        operator.terminal.run(change)
        assert not set(operator.pods().values()) & set(before.values())
        assert "server started" not in operator.run("kubectl logs mq-corqtt-0")
        ledger.check("a changed setting")

        before = operator.state()
        operator.terminal.run(typo, fails="levle")
        assert operator.state() == before
        refused = json.loads(operator.run("helm history mq --output json"))[-1]["revision"]
        operator.write("wrong.yml", "users: [ann\n")
        for flags, named in {
            "--set config.log.level=loud": "loud",
            "--set-file 'secret.data.users\\.yml=wrong.yml'": "users.yml",
            "--set env.CORQTT_SHARDS=many": "CORQTT_SHARDS",
            "--set tls.enabled=true,tls.existingSecret=absent": "tls.existingSecret",
            "--set mode=single": "changes mode",
            "--set fullnameOverride=broker": "changes the name mq-corqtt to broker",
            "--set persistence.storageClass=fast": "persistence.storageClass",
            "--set persistence.annotations.team=iot": "persistence.annotations",
            "--set config.storage-way=redb,config.storage-path=/data/other": "changes config.storage-path",
            "--set config.storage-way=memory": "changes config.storage-way",
        }.items():
            assert named in operator.refused_upgrade(flags)
        assert "levle" in operator.refusal(f"helm rollback mq {refused}")
        operator.run(f"helm rollback mq {refused - 1}")
        assert (operator.state(), ledger.check("wrong settings")) == (before, 0)
        evict(operator, "mq-corqtt-1")
        ledger.check("an eviction")

        assert outside_ports(operator) == {}
        operator.terminal.run(*MANUAL["Reach the broker from outside"])
        assert list(outside_ports(operator)) == ["mqtt"]
        operator.box.wait_until(publish(NODE, *ANN, port=outside_ports(operator)["mqtt"]))
        operator.upgrade("--set tests.image.repository=busybox --set-string tests.image.tag=1.37")
        operator.run("helm test mq")
        assert ledger.check("a load balancer") == 0


def test_a_rollback_brings_back_the_earlier_users(operator):
    set_password(operator, "bob", "first")
    set_password(operator, "eve", "first")
    with installed(operator, CLUSTER) as ledger:
        operator.run("rm users.yml")
        set_password(operator, *ANN)
        set_password(operator, "bob", "second")
        logins = [("bob", "first"), ("eve", "first"), ("bob", "second")]
        operator.upgrade(USERS)
        assert [admits(operator, *login) for login in logins] == [False, False, True]
        ledger.check("a change of users")
        operator.run("helm rollback mq --wait")
        assert [admits(operator, *login) for login in logins] == [True, True, False]
        ledger.check("a rollback")

        operator.run("helm uninstall mq --wait")
        operator.run("rm users.yml")
        set_password(operator, *ANN)
        operator.install(CLUSTER)
        ledger.addresses = [operator.address()]
        ledger.check("uninstall and install")


def test_rotate_the_secrets_of_users_certificate_and_cluster(operator):
    def apply(name, sources):
        operator.run(f"kubectl create secret generic {name} {sources} --dry-run=client --output yaml | kubectl apply --filename -")

    def renew(user):
        """A users file with ann and this user, and a certificate of a new authority. Returns a client that needs both."""
        operator.run(f"mkdir {user}; cp ann.yml users.yml")
        set_password(operator, user, "secret")
        Authority(operator.box.path(f"{operator.folder}/{user}")).issue_server()
        apply("files", f"--from-file=users.yml --from-file=tls.crt={user}/server.pem --from-file=tls.key={user}/server.key")
        return lambda host: f"{publish(host, user, 'secret', port=8883)} --cafile {operator.folder}/{user}/ca.pem --insecure"

    set_password(operator, *ANN)
    operator.run("cp users.yml ann.yml")
    old_client = renew("bob")
    old, new = "1" * 64, "2" * 64
    apply("cluster", f"--from-literal=secret={old}")
    named = "cluster.existingSecret=cluster,secret.existingSecret=files,tls.existingSecret=files"
    operator.install(f"--set mode=cluster,tls.enabled=true,{named}")
    with ledger_of(operator) as ledger:
        before = operator.pods()
        operator.run(old_client(hosts(operator)[0]))
        new_client = renew("eve")
        for host in hosts(operator):
            operator.box.wait_until(new_client(host))
        assert not admits(operator, "bob", "secret")
        assert (operator.pods(), ledger.check("new users and a new certificate")) == (before, 0)

        for number, secrets in enumerate([(old, new), (new, old), (new,)], 1):
            operator.write("secret", "\n".join(secrets))
            apply("cluster", "--from-file=secret")
            operator.run("kubectl rollout restart statefulset/mq-corqtt")
            operator.await_pods(3)
            ledger.check(f"round {number} of a new cluster secret")


@pytest.mark.parametrize("mode", ["single", "cluster"])
def test_upgrade_from_the_previous_chart(operator, current, previous, mode):
    def versions():
        return {operator.run(f"kubectl exec {pod} -- corqtt --version").split()[1] for pod in operator.pods()}

    flags = f"--set mode={mode},service.mqtt.type=LoadBalancer {USERS}"
    with installed(operator, flags, chart=f"{previous.clone}/{CHART}") as ledger:
        address, ports = operator.address(), outside_ports(operator)
        assert versions() == {previous.version}
        operator.upgrade("")
        assert versions() == {current.version}
        ledger.check("the upgrade")
        assert (operator.address(), outside_ports(operator)) == (address, {"mqtt": ports["mqtt"]})
        assert [name for name, port in ports.items() if is_open(operator, NODE, port)] == ["mqtt"]
        assert is_open(operator, *operator.address(8080, "mq-corqtt-internal"))
        if mode == "single":
            assert "lose its address" in operator.refused_upgrade("--set config.mqtt.tcp=off")
            operator.run("helm rollback mq --wait")
            assert versions() == {previous.version}
            ledger.check("the rollback")


@MANUAL.runs("Scale the cluster", "Enlarge the volumes")
def test_scale_up_and_down_and_enlarge_the_volumes(operator):
    with installed(operator, f"{CLUSTER} --set persistence.size=0.5Gi") as ledger:
        log_in(operator)
        before = operator.pods()
        assert "--cascade=orphan" in operator.refused_upgrade("--set persistence.size=10Gi")
        operator.terminal.run(*MANUAL["Enlarge the volumes"])
        assert ledger.check("larger volumes") == 0

        operator.upgrade("--set replicaCount=5")
        await_members(operator, 5)
        assert {claim["spec"]["resources"]["requests"]["storage"] for claim in operator.get("pvc")["items"]} == {"10Gi"}
        assert before.items() <= operator.pods().items()
        with Ledger(operator.box, [(hosts(operator)[4], 1883)], login=ANN) as surplus:
            surplus.addresses = ledger.addresses
            assert "change replicaCount alone" in operator.refused_upgrade("--set replicaCount=1,config.log.level=warn")
            operator.terminal.run(*MANUAL["Scale the cluster"])
            await_members(operator, 1)
            surplus.check("scaling down, for clients of the last pod")
            ledger.check("scaling down")
        operator.upgrade("--set replicaCount=3")
        await_members(operator, 3)
        assert operator.pods()["mq-corqtt-0"] == before["mq-corqtt-0"]
        ledger.check("scaling up")

        operator.run("kubectl scale statefulset/mq-corqtt --replicas=0")
        operator.run("kubectl wait pods --selector app.kubernetes.io/name=corqtt --for=delete --timeout=4m")
        operator.run("kubectl scale statefulset/mq-corqtt --replicas=3")
        operator.await_pods(3)
        ledger.check("kubectl scale to 0 and back")
        operator.upgrade("--set replicaCount=5")
        await_members(operator, 5)
        ledger.check("Helm's scaling after kubectl's")


@MANUAL.runs("Grow from a single broker to a cluster")
def test_grow_from_a_single_broker_to_a_cluster(operator):
    with installed(operator, USERS) as ledger:
        log_in(operator, "deployment/mq-corqtt")
        assert "restore=true" in operator.refused_upgrade("--set mode=cluster")
        assert "changes persistence.enabled" in operator.refused_upgrade("--set persistence.enabled=false")
        assert "changes the name" in operator.refused_upgrade("--set nameOverride=broker")
        assert "--reuse-values" in operator.refusal(f"helm upgrade mq {CHART} --set config.log.level=warn")
        assert ledger.check("the refusals") == 0
        operator.terminal.run(*MANUAL["Grow from a single broker to a cluster"])
        await_members(operator, 3)
        ledger.check("the move")


@MANUAL.runs("Back up and restore", "kubectl debug", "exec -it mq-corqtt-0")
def test_back_up_and_restore(operator):
    back_up, delete, restore = MANUAL["Back up and restore"]
    with installed(operator, CLUSTER) as ledger:
        log_in(operator)
        ledger.check("the login")
        with ledger.paused():
            operator.terminal.run(back_up)
            assert "delete pvc data-mq-corqtt-0 data-mq-corqtt-1" in operator.refused_upgrade("--set restore=true")
            operator.terminal.run(delete)

            operator.upgrade("--set restore=true")
            operator.run(f"head -c 200 monday.backup | {RESTORE}")
            operator.run("kubectl wait pod/mq-corqtt-restore --for=jsonpath={.status.phase}=Failed")
            assert "has not succeeded" in operator.refused_upgrade("--set restore=false")
            operator.run("kubectl delete pod/mq-corqtt-restore pvc/data-mq-corqtt-0")

            operator.terminal.run(restore)
        await_members(operator, 3)
        ledger.check("the restore")


@MANUAL.runs("--skip-tests")
def test_helm_template_applied_twice(operator):
    def values(**more):
        secret = {"create": True, "data": {"users.yml": operator.run("cat users.yml")}}
        operator.write("values.yml", json.dumps({"mode": "cluster", "secret": secret, **more}))

    (block,) = MANUAL["--skip-tests"]
    set_password(operator, *ANN)
    values()
    operator.terminal.run(block)
    operator.await_pods(3)
    with ledger_of(operator) as ledger:
        before = operator.state()
        assert "field is immutable" in operator.terminal.run(block, fails="kubectl wait")
        assert operator.state() == before

        named = {"cluster": {"existingSecret": "mq-corqtt-cluster"}}
        values(**named)
        for _ in range(2):
            operator.terminal.run(block)
            assert operator.state() == before
        values(**named, config={"log": {"levle": "debug"}})
        operator.terminal.run(block.replace("1m", "20s"), fails="kubectl wait")
        assert "levle" in operator.run("kubectl logs --selector app.kubernetes.io/name=corqtt-check --tail=-1")
        assert (operator.state(), ledger.check("applying again")) == (before, 0)
        evict(operator, "mq-corqtt-0")
        ledger.check("an eviction")


def test_the_check_admits_settings_whose_files_it_cannot_see(operator):
    """The certificate comes after the release, as from cert-manager. The users file is on the volume."""
    auth = {"way": "username", "datasource": "file", "conf-path": "${USERS}", "users-optional": True}
    values = {
        "tls": {"enabled": True, "existingSecret": "late"},
        "config": {"auth": auth, "log": {"filename": "/logs/corqtt.log"}},
        "env": [{"name": "USERS", "value": "/data/users.yml"}],
        "extraVolumes": [{"name": "logs", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "logs", "mountPath": "/logs"}],
    }
    operator.write("values.yml", json.dumps(values))
    operator.run(f"helm install mq {CHART} --values values.yml")
    Authority(operator.box.path(operator.folder)).issue_server()
    operator.run("kubectl create secret tls late --cert=server.pem --key=server.key; kubectl rollout status deployment/mq-corqtt")
    operator.run("kubectl exec -i deployment/mq-corqtt -- corqtt passwd /data/users.yml ann --acl '#=readwrite'", f"{ANN[1]}\n")
    with ledger_of(operator) as ledger:
        operator.upgrade("--set config.auth.users-optional=false,persistence.size=6Gi")
        ledger.check("the upgrade")
