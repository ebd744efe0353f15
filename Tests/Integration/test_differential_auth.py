"""Sends the same random calls about users, roles, tokens and permissions to etcd and to another cluster, and compares every response.

Half of the key ranges are empty or inverted. Tokens stay in use after their users have changed.
`--seed` and `--operations` reproduce a run.
"""

import collections
import concurrent.futures
import contextlib
import http.client
import json
import random
import re

import grpc
import pytest
from google.protobuf import json_format

from harness import cleanup
from harness.checks import expect
from harness.cluster import CLIENT_PORT, until

pytestmark = [pytest.mark.background, pytest.mark.thorough]

USERS, ROLES, LEASES = ["ann", "bob", "cy"], ["r1", "r2", "r3", "r4"], [1, 2, 3]
KEYS = [b"a", b"a/", b"a/1", b"a0", b"b", b"b/", b"b/1", b"b0", b"c", b"d"]
JSON_PATHS = {
    "KV/Range": "kv/range", "KV/Put": "kv/put", "KV/DeleteRange": "kv/deleterange", "KV/Txn": "kv/txn", "Lease/LeaseGrant": "lease/grant",
    "Lease/LeaseRevoke": "lease/revoke", "Lease/LeaseTimeToLive": "lease/timetolive", "Auth/AuthEnable": "auth/enable",
    "Auth/Authenticate": "auth/authenticate", "Auth/UserChangePassword": "auth/user/changepw", "Auth/UserGrantRole": "auth/user/grant",
    "Auth/UserRevokeRole": "auth/user/revoke", "Auth/RoleGrantPermission": "auth/role/grant",
    "Auth/RoleRevokePermission": "auth/role/revoke",
    **{f"Auth/{kind}{verb}": f"auth/{kind}/{verb}".lower() for kind in ("User", "Role") for verb in ("Add", "Get", "List", "Delete")}}


class Calls:
    """Draws calls as (user, method, fields)."""

    def __init__(self, generator):
        self.random, self.pick = generator, generator.choice

    def setup(self):
        for name in ["root"] + USERS:
            yield None, "Auth/UserAdd", dict(name=name, password="1")
        for name in ["root"] + ROLES:
            yield None, "Auth/RoleAdd", dict(name=name)
        yield None, "Auth/UserGrantRole", dict(user="root", role="root")
        yield None, "Auth/AuthEnable", {}
        for name in ["root"] + USERS:
            yield None, "Auth/Authenticate", dict(name=name, password="1")

    def sequence(self, count, tokens_age):
        """`tokens_age`: every change of a user or role outdates all tokens, so root logs in again, and others mostly."""
        for _ in range(count):
            user, method, _ = call = self.next()
            yield call
            if tokens_age and user == "root" and method.startswith("Auth/"):
                yield None, "Auth/Authenticate", dict(name="root", password="1")
                for name in self.random.sample(USERS, 2):
                    yield None, "Auth/Authenticate", dict(name=name, password=self.pick("112"))

    def next(self):
        chance = self.random.random()
        if chance < 0.08:
            return None, "Auth/Authenticate", dict(name=self.pick(USERS), password=self.pick("112"))
        if chance < 0.3:
            return self.pick(["root"] * 9 + USERS + [None]), *self.administration()
        return self.pick(USERS * 5 + ["root", None]), *self.access()

    def administration(self):
        user, role, password = self.pick(USERS), self.pick(ROLES), self.pick("112")
        return self.pick(
            12 * [("Auth/RoleGrantPermission", dict(name=role, perm=dict(permType=self.pick([0, 1, 2, 2, 2, 3]), **self.range())))]
            + 12 * [("Auth/RoleRevokePermission", dict(role=role, **self.range()))]
            + 5 * [("Auth/UserGrantRole", dict(user=user, role=role)), ("Auth/UserAdd", dict(name=user, password=password))]
            + 5 * [("Auth/RoleAdd", dict(name=role))]
            + [("Auth/UserRevokeRole", dict(name=user, role=role)), ("Auth/UserChangePassword", dict(name=user, password=password)),
               ("Auth/UserDelete", dict(name=user)), ("Auth/RoleDelete", dict(role=role)), ("Auth/UserGet", dict(name=user)),
               ("Auth/RoleGet", dict(role=role)), ("Auth/UserList", {}), ("Auth/RoleList", {})])

    def access(self):
        lease = self.pick(LEASES)
        return self.pick(
            6 * [("KV/Txn", self.transaction())]
            + 3 * [("KV/Range", self.range()), ("KV/Put", self.put()), ("KV/DeleteRange", self.delete())]
            + [("Lease/LeaseGrant", dict(ID=lease, TTL=100_000)), ("Lease/LeaseRevoke", dict(ID=lease)),
               ("Lease/LeaseTimeToLive", dict(ID=lease, keys=self.pick([False, True])))])

    def range(self):
        return dict(key=self.pick(KEYS), range_end=self.pick(KEYS * 2 + [b""] * 4 + [b"\0"]))

    def put(self):
        value = b"%d" % self.random.randrange(100)
        return dict(key=self.pick(KEYS), value=value, prev_kv=self.pick([False, True]), lease=self.pick([0] * 9 + LEASES))

    def delete(self):
        return dict(prev_kv=self.pick([False, True]), **self.range())

    def transaction(self, may_nest=True):
        def operation():
            kinds = [("request_put", self.put), ("request_range", self.range), ("request_delete_range", self.delete)]
            name, draw = self.pick(kinds + [("request_txn", lambda: self.transaction(may_nest=False))] * may_nest)
            return {name: draw()}
        return dict(
            compare=[dict(result=1, target=0, version=0, **self.range()) for _ in range(self.pick([0, 0, 1]))],
            success=[operation() for _ in range(self.pick([1, 1, 2]))], failure=[operation() for _ in range(self.pick([0, 0, 1]))])


class GRPCClient:
    """Makes each call on a random member, with the token that its user last got from any member."""

    def __init__(self, cluster):
        self.cluster, self.tokens, self.node = cluster, {}, None

    def perform(self, user, method, fields):
        """Returns the status code and message of a failure, or the response without what differs between clusters."""
        node = self.node = self.cluster.random.choice(list(self.cluster))
        if self.tokens or method != "Auth/Authenticate":
            self.wait_until_current(node)
        response = self.send(node, method, node.type(method)(**fields), self.tokens.get(user))
        if isinstance(response, tuple):
            return response
        if method == "Auth/Authenticate":
            self.tokens[fields["name"]], response.token = response.token, ""
        if method == "Lease/LeaseTimeToLive":
            response.TTL = min(response.TTL, 1)
            response.keys.sort()
        text = json_format.MessageToJson(response, preserving_proto_field_name=True, sort_keys=True, indent=None)
        return re.sub(r'"(cluster_id|member_id|raft_term)": "\d+"(, )?', "", text)

    def wait_until_current(self, node):
        """A member checks some permissions against its own state, which may lack the previous call."""
        if len(self.cluster.nodes) > 1:
            try:
                node.get("none", metadata=[("token", self.tokens["root"])] if self.tokens else ())
            except grpc.RpcError as error:
                # Root's token is checked after the wait.
                if error.details() != "etcdserver: revision of auth store is old":
                    raise

    def send(self, node, method, request, token):
        try:
            return node.call(method, message=request, seconds=60, metadata=[("token", token)] if token else ())
        except grpc.RpcError as error:
            return error.code().value[0], error.details()


class JSONClient(GRPCClient):
    def __init__(self, cluster):
        super().__init__(cluster)
        self.connection = http.client.HTTPConnection(cluster[1].host, CLIENT_PORT, timeout=60)
        cleanup.defer(self.connection.close)

    def send(self, node, method, request, token):
        body = json_format.MessageToJson(request, preserving_proto_field_name=True)
        self.connection.request("POST", "/v3/" + JSON_PATHS[method], body, {"Authorization": token} if token else {})
        response = self.connection.getresponse()
        fields = json.load(response)
        if response.status != 200:
            return fields["code"], fields["message"]
        return json_format.ParseDict(fields, self.cluster.env.methods["/etcdserverpb." + method][1]())


@pytest.mark.parametrize("etcd, version", [
    ("etcd35", "3.5"), pytest.param("etcd37", "3.7", marks=pytest.mark.qualify("etcd37"))], ids=["etcd35", "etcd37"])
@pytest.mark.parametrize("form, tokens", [("grpc", "simple"), ("json", "simple"), ("mixed", "simple"), ("mixed", "jwt")])
def test_random_calls_get_etcds_responses(scenario, tmp_path, etcd, version, form, tokens):
    (tmp_path / "key").write_text("the signing key")
    token_flag = "--auth-token=" + ("simple" if tokens == "simple" else "jwt,sign-method=HS256,ttl=1h,priv-key=%s/key" % tmp_path)

    def start(*kinds):
        fast = ["--bcrypt-cost=4", "--election-timeout=3000", token_flag]
        c = scenario.cluster(kind=kinds, flags={"covey": fast + ["--compatibility-version", version], etcd: fast})
        until("the cluster is at " + version, lambda: all('"etcdcluster":"%s.0"' % version in node.http("/version")[1] for node in c))
        return c
    reference = GRPCClient(start(etcd))
    subject = (JSONClient if form == "json" else GRPCClient)(start("covey", etcd, "covey") if form == "mixed" else start("covey"))

    calls, outcomes, deleted, latest = Calls(scenario.random), set(), set(), collections.deque(maxlen=12)
    for number, call in enumerate([*calls.setup(), *calls.sequence(scenario.options.operations // 4, tokens == "jwt")]):
        if call[1] == "Auth/Authenticate" and not subject.tokens:
            # Until root has a token, no read can wait for a member.
            until("all members have enabled authentication", lambda: all(requires_token(node) for node in subject.cluster))
        user, method, fields = call
        # etcd serves some calls to the JWT of a deleted user, and Covey none (docs/spec/requests.md#users).
        if tokens == "jwt" and user in deleted and not method.startswith("KV/"):
            continue
        wanted, got = reference.perform(*call), subject.perform(*call)
        if method in ("Auth/UserAdd", "Auth/UserDelete") and not isinstance(wanted, tuple):
            deleted = deleted - {fields["name"]} if method == "Auth/UserAdd" else deleted | {fields["name"]}
        latest.append("call %d on %s, %s: %s" % (number, subject.node.name, call, got))
        expect(got == wanted, "\n".join([*latest, "wanted %s" % (wanted,)]))
        outcomes.add(wanted[1] if isinstance(wanted, tuple) else call[1])
        scenario.tally.operations += 1
    outdated = "etcdserver: " + ("invalid auth token" if tokens == "simple" else "revision of auth store is old")
    expect({"KV/Txn", "etcdserver: permission denied", outdated} <= outcomes, "covered only %s" % outcomes)

    def contents(client, node):
        root = [("token", client.tokens["root"])]
        pairs = list(node.call("KV/Range", key=b"\0", range_end=b"\0", metadata=root).kvs)
        return pairs, node.call("Maintenance/HashKV", metadata=root).hash
    for node in subject.cluster:
        expect(contents(subject, node) == contents(reference, reference.cluster[1]), "%s has diverged" % node.name)


def test_calls_that_race_with_changes_of_users_leave_all_members_equal(scenario):
    """Requests then reach the log with outdated auth revisions."""
    c = scenario.cluster(kind=["covey", "etcd35", "covey"], flags={"all": ["--bcrypt-cost=4", "--election-timeout=3000"]})
    client = GRPCClient(c)
    for call in Calls(scenario.random).setup():
        if call[1] == "Auth/Authenticate" and not client.tokens:
            until("all members have enabled authentication", lambda: all(requires_token(node) for node in c))
        client.perform(*call)

    def run(seed):
        calls = Calls(random.Random(seed))
        for _ in range(scenario.options.operations // 100):
            lease = calls.pick(LEASES)
            for call in (
                calls.next(), calls.next(), ("root", *calls.administration()), ("root", "Lease/LeaseGrant", dict(ID=lease, TTL=100_000)),
                ("root", "KV/Put", dict(key=calls.pick(KEYS), lease=lease)), ("root", "Lease/LeaseRevoke", dict(ID=lease)),
            ):
                with contextlib.suppress(grpc.RpcError):
                    client.perform(*call)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        list(pool.map(run, [scenario.random.random() for _ in range(6)]))

    root = [("token", client.tokens["root"])]
    # The leader revokes an expired lease without being any user.
    lease = c[1].call("Lease/LeaseGrant", TTL=1, metadata=root).ID
    c[1].put("expiring", "1", lease=lease, metadata=root)
    until("the lease has expired", lambda: c[1].get("expiring", metadata=root) is None)
    responses = [node.call("KV/Range", key=b"\0", range_end=b"\0", metadata=root) for node in c]
    states = [(response.header.revision, list(response.kvs)) for response in responses]
    expect(states[0] == states[1] == states[2], "the members have diverged: %s" % states)


def test_large_roles_have_etcds_order(scenario):
    """Which of several permissions with one key comes first decides what a later grant replaces."""
    clients = [GRPCClient(scenario.cluster(1, kind=kind)) for kind in ("covey", "etcd35")]
    for role in map(str, range(scenario.options.operations // 200)):
        keys = [b"%02d" % number for number in range(scenario.random.choice([2, 5, 12, 30]))]
        calls = [("Auth/RoleAdd", dict(name=role))]
        for number in range(55):
            permission = dict(key=scenario.random.choice(keys), range_end=b"z%d" % number)
            calls.append(("Auth/RoleGrantPermission", dict(name=role, perm=permission)))
        for method, fields in calls + [("Auth/RoleGet", dict(role=role))]:
            got, wanted = (client.perform(None, method, fields) for client in clients)
            expect(got == wanted, "role %s:\n got    %s\n wanted %s" % (role, got, wanted))


def requires_token(node):
    try:
        node.get("none", serializable=True)
    except grpc.RpcError as error:
        return error.details() == "etcdserver: user name is empty"
    return False
