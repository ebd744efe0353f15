"""Attacks on certificate identities."""

import grpc
import pytest

from harness.adversary import attack
from harness.checks import expect
from harness.cluster import CLIENT_PORT, error_text

pytestmark = pytest.mark.background


# A put that is in flight when authentication is enabled has no user and is rejected, as in etcd.
@attack(tls=True, refusals=["user name is empty"])
def test_host_certificate_is_not_a_user(victim):
    """A certificate issued by a host's intermediate CA cannot authenticate as the user root."""
    certificates, target = victim.cluster.certificates, "%s:%d" % (victim.host, CLIENT_PORT)
    # A host's intermediate CA is constrained to this organizational unit (Certificate.hostUnit); the root CA is not.
    certificates.issue("forged", subject="/O=main/OU=covey host/CN=root")
    certificates.issue("genuine", subject="/O=main/CN=root")
    for name in ("root", "client"):
        victim.call("Auth/UserAdd", name=name, options={"no_password": True})
        victim.call("Auth/UserGrantRole", user=name, role="root")
    victim.call("Auth/AuthEnable")
    request, response = victim.cluster.env.methods["/etcdserverpb.Auth/UserList"]

    def users(name):
        with certificates.channel(target, [], name) as channel:
            call = channel.unary_unary(
                "/etcdserverpb.Auth/UserList", request_serializer=request.SerializeToString, response_deserializer=response.FromString)
            return list(call(request(), timeout=10).users)
    try:
        expect(sorted(users("genuine")) == ["client", "root"], "a certificate named root is the user root")
        try:
            expect(False, "a host certificate named root must be rejected, but it could read %s" % users("forged"))
        except grpc.RpcError as error:
            return error_text(error)
    finally:
        victim.call("Auth/AuthDisable")
