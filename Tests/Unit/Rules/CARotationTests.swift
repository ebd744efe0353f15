import Rules
import Testing

/// CA rotation completes, wherever it is interrupted.
@Suite struct CARotationTests {
    private typealias LocalCAs = CARotation.LocalCAs
    private typealias Host = CARotation.Host

    private func host(_ trusts: Set<String>, _ accepts: Set<String>? = nil, by issuers: String...) -> Host {
        Host(trusts: trusts, accepts: accepts ?? trusts, issuers: Set(issuers))
    }

    @Test func `a full rotation derives each step from the observed state`() {
        // A model of the hosts that executes each step.
        var localCAs = LocalCAs(current: "CA")
        var hosts = [
            "a": host(["CA"], by: "CA"), "b": host(["CA"], by: "CA of a"), "c": Host(trusts: ["CA"], accepts: nil, issuers: ["CA"]),
        ]
        var steps: [CARotation.Step] = []
        var clients = [CARotation.Client(name: "CN=app", address: "10.0.0.9", age: 5)]
        var mayBegin = true
        while steps.last != .done {
            let step = CARotation.next(localCAs, hosts, waiting: clients, mayBegin: mayBegin)
            steps.append(step)
            // Invariant: no host presents a certificate that another host does not trust.
            let shown = Set(hosts.values.flatMap(\.issuers))
            for host in hosts.values {
                #expect(shown.allSatisfy { issuer in host.trusts!.contains { CARotation.isIssuedBy($0, issuer) } }, "\(steps)")
            }
            switch step {
            case .make: (localCAs.next, mayBegin) = (CARotation.successor(of: localCAs.current), false)
            // One at a time, as if each were interrupted after its first host.
            case .trust(let names, let caSet):
                hosts[names[0]]?.trusts = Set(caSet)
                if hosts[names[0]]?.accepts != nil { hosts[names[0]]?.accepts = Set(caSet) }
            case .activate: localCAs = LocalCAs(current: localCAs.next!, former: localCAs.current)
            case .reissue(let names): hosts[names[0]]?.issuers = [localCAs.current]
            case .wait: clients = []
            case .retire: localCAs.previous = nil
            case .done: break
            }
        }
        let both = ["CA", "CA G2"], turned = ["CA G2"]
        #expect(
            steps == [
                .make, .trust(["a", "b", "c"], caSet: both), .trust(["b", "c"], caSet: both), .trust(["c"], caSet: both),
                .activate, .reissue(["a", "b", "c"]), .reissue(["b", "c"]), .reissue(["c"]),
                .wait(for: [.init(name: "CN=app", address: "10.0.0.9", age: 5)]), .trust(["a", "b", "c"], caSet: turned),
                .trust(["b", "c"], caSet: turned), .trust(["c"], caSet: turned), .retire, .done,
            ])
    }

    @Test func `a bundle that is on disk but not yet served does not count`() {
        let both: Set = ["CA", "CA G2"]
        let localCAs = LocalCAs(current: "CA", next: "CA G2")
        let stale = ["a": host(both, ["CA"], by: "CA"), "b": host(both, by: "CA")]
        #expect(CARotation.next(localCAs, stale, mayBegin: false) == .trust(["a"], caSet: ["CA", "CA G2"]))
        #expect(CARotation.stage(localCAs, stale) == .trust)
        let last = ["a": host(["CA G2"], both, by: "CA G2"), "b": host(["CA G2"], by: "CA G2")]
        #expect(CARotation.next(LocalCAs(current: "CA G2", former: "CA"), last, mayBegin: true) == .trust(["a"], caSet: ["CA G2"]))
    }

    @Test func `a host that was offline trusts the new CA before it gets certificates`() {
        let localCAs = LocalCAs(current: "CA G2", former: "CA")
        let hosts = ["a": host(["CA", "CA G2"], by: "CA G2 of b"), "b": host(["CA"], by: "CA")]
        #expect(CARotation.next(localCAs, hosts, mayBegin: true) == .trust(["b"], caSet: ["CA G2", "CA"]))
        #expect(CARotation.stage(localCAs, hosts) == .issue)
        #expect(CARotation.stage(LocalCAs(current: "CA"), hosts) == nil)
    }

    @Test(
        arguments: [
            ("main peer CA", "main peer CA", true), ("main peer CA", "main peer CA of kv1", true),
            ("main peer CA", "main peer CA G2", false), ("main peer CA", "main peer CA G2 of kv1", false),
            ("main peer CA G2", "main peer CA of kv1", false),
        ])
    func `an issuer is matched to its CA`(ca: String, issuer: String, isOf: Bool) {
        #expect(CARotation.isIssuedBy(ca, issuer) == isOf)
    }

    @Test(arguments: [("main peer CA", "main peer CA G2"), ("main peer CA G2", "main peer CA G3"), ("x G10", "x G11"), ("Gx", "Gx G2")])
    func `each successor CA has a new name`(name: String, next: String) { #expect(CARotation.successor(of: name) == next) }
}
