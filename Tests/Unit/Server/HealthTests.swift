import Testing

@testable import HTTPAPI

@Suite struct HealthTests {
    @Test func `healthy`() {
        let reason = HealthEndpoint.reason(HealthCheckInputs(), serializable: false, exclude: [])
        #expect(HealthEndpoint.response(reason: reason).body == #"{"health":"true","reason":""}"#)
        #expect(HealthEndpoint.response(reason: reason).status == 200)
    }

    @Test(
        arguments: [
            (HealthCheckInputs(alarms: [.noSpace]), false, [], "ALARM NOSPACE"),
            (HealthCheckInputs(alarms: [.noSpace, .corrupt]), false, ["NOSPACE"], "ALARM CORRUPT"),
            (HealthCheckInputs(alarms: [.noSpace, .noSpace]), false, ["NOSPACE"], nil),
            (HealthCheckInputs(hasLeader: false), false, [], "RAFT NO LEADER"),
            (HealthCheckInputs(hasLeader: false), true, [], nil),
            (HealthCheckInputs(linearizableRead: "etcdserver: request timed out"), false, [], "RANGE ERROR:etcdserver: request timed out"),
        ] as [(HealthCheckInputs, Bool, [String], String?)])
    func `reasons in order`(facts: HealthCheckInputs, serializable: Bool, exclude: [String], reason: String?) {
        #expect(HealthEndpoint.reason(facts, serializable: serializable, exclude: exclude) == reason)
    }

    @Test func `an unhealthy body ends in a newline`() {
        let response = HealthEndpoint.response(reason: "ALARM NOSPACE")
        #expect(response.status == 503)
        #expect(response.body == "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n")
    }

    @Test func `readyz lists what failed`() {
        let response = LivezReadyzCheck.response(LivezReadyzCheck.ready, HealthCheckInputs(isLearner: true), verbose: false)
        #expect(response.status == 503)
        #expect(response.body.hasSuffix("[-]non_learner failed: not supported for learner\n\n"))
        #expect(
            LivezReadyzCheck.response(LivezReadyzCheck.live, HealthCheckInputs(), verbose: true).body == "[+]serializable_read ok\nok\n")
        #expect(LivezReadyzCheck.response(LivezReadyzCheck.live, HealthCheckInputs(), verbose: false).body == "ok\n")
    }

    @Test func `gateway paths`() {
        #expect(GatewayRoute.find(path: "/v3/kv/range")?.method == "/etcdserverpb.KV/Range")
        #expect(GatewayRoute.find(path: "/v3beta/kv/lease/revoke")?.method == "/etcdserverpb.Lease/LeaseRevoke")
        #expect(GatewayRoute.find(path: "/v3/watch")?.kind == .stream)
        #expect(GatewayRoute.find(path: "/v3/kv/range/") == nil)
        #expect(GatewayRoute.find(path: "/v3alpha/kv/range") == nil)
    }
}
