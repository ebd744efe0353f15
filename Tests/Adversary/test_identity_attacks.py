"""Attacks on identities: what a certificate makes of its owner, and what it does not."""

from adversary import CLIENT_PORT, attack, expect, grpc, words


# A put that was under way when authentication began has no user yet, and is refused: so does a real server.
@attack(tls=True, refusals=["user name is empty"])
def a_host_is_no_user(victim):
    """who has the keys of a host that issues certificates is not the user root by them"""
    certificates, target = victim.cluster.certificates, "%s:%d" % (victim.host, CLIENT_PORT)
    # The unit that such a host is bound to (Certificate.hostUnit), and what an authority itself may certify.
    certificates.issue("forged", subject="/O=main/OU=covey host/CN=root")
    certificates.issue("genuine", subject="/O=main/CN=root")
    for name in ("root", "client"):
        victim.call("Auth/UserAdd", name=name, options={"no_password": True})
        victim.call("Auth/UserGrantRole", user=name, role="root")
    victim.call("Auth/AuthEnable")
    request, answer = victim.cluster.programs.methods["/etcdserverpb.Auth/UserList"]

    def users(name):
        with certificates.channel(target, [], name) as channel:
            ask = channel.unary_unary(
                "/etcdserverpb.Auth/UserList", request_serializer=request.SerializeToString, response_deserializer=answer.FromString)
            return list(ask(request(), timeout=10).users)
    try:
        expect(sorted(users("genuine")) == ["client", "root"], "a certificate named root is the user root")
        try:
            expect(False, "a host named root is told nothing; it was told %s" % users("forged"))
        except grpc.RpcError as error:
            return words(error)
    finally:
        victim.call("Auth/AuthDisable")
