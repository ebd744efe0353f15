import Planner
import Testing

/// One authority replaces another, wherever the rotation is interrupted.
@Suite struct RotationTests {
    private typealias Shelf = Rotation.Shelf
    private typealias Host = Rotation.Host

    private func host(_ trusts: Set<String>, _ takes: Set<String>? = nil, by issuers: String...) -> Host {
        Host(trusts: trusts, takes: takes ?? trusts, issuers: Set(issuers))
    }

    @Test func `from nothing to nothing, each step by what is there`() {
        // A small world that does what it is told.
        var shelf = Shelf(current: "CA")
        var hosts = ["a": host(["CA"], by: "CA"), "b": host(["CA"], by: "CA of a"), "c": Host(trusts: ["CA"], takes: nil, issuers: ["CA"])]
        var steps: [Rotation.Step] = []
        var clients = [Rotation.Client(name: "CN=app", address: "10.0.0.9", age: 5)]
        var mayBegin = true
        while steps.last != .done {
            let step = Rotation.next(shelf, hosts, waiting: clients, mayBegin: mayBegin)
            steps.append(step)
            // Whatever happens, nobody shows a certificate that another host does not trust.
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

    @Test func `what the disk says and the wire does not is not done`() {
        let both: Set = ["CA", "CA G2"]
        let shelf = Shelf(current: "CA", next: "CA G2")
        let stale = ["a": host(both, ["CA"], by: "CA"), "b": host(both, by: "CA")]
        #expect(Rotation.next(shelf, stale, mayBegin: false) == .trust(["a"], authorities: ["CA", "CA G2"]))
        #expect(Rotation.stage(shelf, stale) == .trust)
        let last = ["a": host(["CA G2"], both, by: "CA G2"), "b": host(["CA G2"], by: "CA G2")]
        #expect(Rotation.next(Shelf(current: "CA G2", former: "CA"), last, mayBegin: true) == .trust(["a"], authorities: ["CA G2"]))
    }

    @Test func `a host that was away first trusts, then is certified`() {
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
    func `whose certificate it is`(authority: String, issuer: String, isOf: Bool) { #expect(Rotation.isOf(authority, issuer) == isOf) }

    @Test(arguments: [("main peer CA", "main peer CA G2"), ("main peer CA G2", "main peer CA G3"), ("x G10", "x G11"), ("Gx", "Gx G2")])
    func `no two are called alike`(name: String, next: String) { #expect(Rotation.successor(of: name) == next) }
}
