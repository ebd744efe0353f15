import Planner
import Testing

/// CA rotation completes, wherever it is interrupted.
@Suite struct RotationTests {
    private typealias Shelf = Rotation.Shelf
    private typealias Host = Rotation.Host

    private func host(_ trusts: Set<String>, _ takes: Set<String>? = nil, by issuers: String...) -> Host {
        Host(trusts: trusts, takes: takes ?? trusts, issuers: Set(issuers))
    }

    @Test func `a full rotation derives each step from the observed state`() {
        // A model of the hosts that executes each step.
        var shelf = Shelf(current: "CA")
        var hosts = ["a": host(["CA"], by: "CA"), "b": host(["CA"], by: "CA of a"), "c": Host(trusts: ["CA"], takes: nil, issuers: ["CA"])]
        var steps: [Rotation.Step] = []
        var clients = [Rotation.Client(name: "CN=app", address: "10.0.0.9", age: 5)]
        var mayBegin = true
        while steps.last != .done {
            let step = Rotation.next(shelf, hosts, waiting: clients, mayBegin: mayBegin)
            steps.append(step)
            // Invariant: no host presents a certificate that another host does not trust.
            let shown = Set(hosts.values.flatMap(\.issuers))
            for host in hosts.values {
                #expect(shown.allSatisfy { issuer in host.trusts!.contains { Rotation.isOf($0, issuer) } }, "\(steps)")
            }
            switch step {
            case .make: (shelf.next, mayBegin) = (Rotation.successor(of: shelf.current), false)
            // One at a time, as if each were interrupted after its first host.
            case .trust(let names, let authorities):
                hosts[names[0]]?.trusts = Set(authorities)
                if hosts[names[0]]?.takes != nil { hosts[names[0]]?.takes = Set(authorities) }
            case .takeOver: shelf = Shelf(current: shelf.next!, former: shelf.current)
            case .reissue(let names): hosts[names[0]]?.issuers = [shelf.current]
            case .wait: clients = []
            case .retire: shelf.former = nil
            case .done: break
            }
        }
        let both = ["CA", "CA G2"], turned = ["CA G2"]
        #expect(
            steps == [
                .make, .trust(["a", "b", "c"], authorities: both), .trust(["b", "c"], authorities: both), .trust(["c"], authorities: both),
                .takeOver, .reissue(["a", "b", "c"]), .reissue(["b", "c"]), .reissue(["c"]),
                .wait(for: [.init(name: "CN=app", address: "10.0.0.9", age: 5)]), .trust(["a", "b", "c"], authorities: turned),
                .trust(["b", "c"], authorities: turned), .trust(["c"], authorities: turned), .retire, .done,
            ])
    }

    @Test func `a bundle that is on disk but not yet served does not count`() {
        let both: Set = ["CA", "CA G2"]
        let shelf = Shelf(current: "CA", next: "CA G2")
        let stale = ["a": host(both, ["CA"], by: "CA"), "b": host(both, by: "CA")]
        #expect(Rotation.next(shelf, stale, mayBegin: false) == .trust(["a"], authorities: ["CA", "CA G2"]))
        #expect(Rotation.stage(shelf, stale) == .trust)
        let last = ["a": host(["CA G2"], both, by: "CA G2"), "b": host(["CA G2"], by: "CA G2")]
        #expect(Rotation.next(Shelf(current: "CA G2", former: "CA"), last, mayBegin: true) == .trust(["a"], authorities: ["CA G2"]))
    }

    @Test func `a host that was offline trusts the new CA before it gets certificates`() {
        let shelf = Shelf(current: "CA G2", former: "CA")
        let hosts = ["a": host(["CA", "CA G2"], by: "CA G2 of b"), "b": host(["CA"], by: "CA")]
        #expect(Rotation.next(shelf, hosts, mayBegin: true) == .trust(["b"], authorities: ["CA G2", "CA"]))
        #expect(Rotation.stage(shelf, hosts) == .issue)
        #expect(Rotation.stage(Shelf(current: "CA"), hosts) == nil)
    }

    @Test(
        arguments: [
            ("main peer CA", "main peer CA", true), ("main peer CA", "main peer CA of kv1", true),
            ("main peer CA", "main peer CA G2", false), ("main peer CA", "main peer CA G2 of kv1", false),
            ("main peer CA G2", "main peer CA of kv1", false),
        ])
    func `an issuer is matched to its CA`(authority: String, issuer: String, isOf: Bool) {
        #expect(Rotation.isOf(authority, issuer) == isOf)
    }

    @Test(arguments: [("main peer CA", "main peer CA G2"), ("main peer CA G2", "main peer CA G3"), ("x G10", "x G11"), ("Gx", "Gx G2")])
    func `each successor CA has a new name`(name: String, next: String) { #expect(Rotation.successor(of: name) == next) }
}
