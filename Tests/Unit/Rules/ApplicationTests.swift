import AgentProtocol
import Inventory
import Testing

@testable import Rules

@Suite struct ApplicationTests {
    private static let day: Int64 = 86_400

    private func credential(_ name: String = "app", serial: String = "1", knowing hosts: [Int] = [1, 2, 3], daysLeft: Int64 = 300)
        -> AgentPB.IssuedCertificate
    {
        var credential = AgentPB.IssuedCertificate(serial: serial, owner: "client \(name)")
        credential.notAfter = Fixture.now + daysLeft * Self.day
        credential.notBefore = credential.notAfter - 365 * Self.day
        credential.endpoints = hosts.map { "https://10.0.0.\($0):2379" }
        return credential
    }

    private func applications(_ credentials: AgentPB.IssuedCertificate..., seen: [AgentPB.SeenClient] = []) throws -> Applications {
        var view = try Fixture.view(of: Fixture.record { $0.issued = credentials })
        for name in view.members.keys { view.members[name]?.clients = .init(knownSeconds: 3_600, entries: name == "kv1" ? seen : []) }
        return try #require(Applications(view, now: Fixture.now))
    }

    private func viewWithConnector() throws -> ClusterView {
        let entry = try #require(ConnectorEntry("v1:" + String(repeating: "A", count: 108)))
        let spec =
            "policy: {autoReplace: on, replaceAfter: 60s}\n  applications: {app: {write: [/app/], connectors: {web1: '\(entry.text)'}}}"
        let document = try Fixture.document(spec: spec)
        var connected = credential(knowing: [])
        connected.connector = entry.id
        return try Fixture.view(
            of: Fixture.record {
                $0.inventory = document
                $0.target = document
                $0.issued = [connected]
            })
    }

    @Test func `a member that has not reported its clients may be the only one that a connector reaches`() throws {
        var view = try viewWithConnector()
        func dependents() -> [String]? { Applications(view, now: Fixture.now)?.connectors(reachingOnly: ["kv1"]) }
        #expect(dependents() == ["app on web1"])
        #expect(Applications(view, now: Fixture.now)?.connectors(missingForMoreThan: .zero, besides: "kv1") == ["app on web1"])
        view.members["kv2"]?.clients = .init(knownSeconds: 3_600, entries: [])
        #expect(dependents() == ["app on web1"])
        view.members["kv1"]?.clients = .init(knownSeconds: 3_600, entries: [])
        #expect(dependents() == [])
        view.members["kv1"] = MemberView(health: .unknown("its agent is down"))
        let voters = Set(view.raftVoters)
        view.members["kv2"]?.peers = voters
        #expect(dependents() == ["app on web1"])
        view.members["kv2"]?.clients?.entries = [.init(serial: "1", isProbe: true)]
        #expect(dependents() == [])
    }

    @Test func `losing some endpoints is a note, and losing the last one is a loss`() throws {
        let known = try applications(credential())
        let partly = try Fixture.document([1, 4, 5]).inventory
        let wholly = try Fixture.document([4, 5, 6]).inventory
        #expect(known.losses(under: partly).isEmpty && known.notes(under: partly).first?.hasPrefix("app keeps 1 of its 3") == true)
        #expect(known.notes(under: partly).last?.hasPrefix("kv3 has run for less than a day") == true)
        #expect(known.losses(under: wholly).map(\.key) == ["cut off app"])
        #expect(try applications(credential(daysLeft: -1)).losses(under: wholly).isEmpty)
    }

    @Test func `a new voter without the name of the load balancer is a loss`() throws {
        func document(_ voters: [Int], named: [Int]) throws -> InventoryDocument {
            let names = named.map { "kv\($0): [kv.test, own\($0).test]" }.joined(separator: ", ")
            return try Fixture.document(voters, spec: "tls: {leaf: {extraSANs: {\(names)}}}")
        }
        let before = try document([1, 2, 3], named: [1, 2, 3])
        let view = try Fixture.view(of: Fixture.record { $0.inventory = before })
        let known = try #require(Applications(view, now: Fixture.now))
        #expect(try known.losses(under: document([2, 3, 4], named: [2, 3, 4]).inventory).isEmpty)
        #expect(
            try known.losses(under: document([2, 3, 4], named: [2, 3]).inventory).map(\.key) == ["cut off clients that connect to kv.test"])
        #expect(try known.losses(under: document([1, 2, 3], named: [2, 3]).inventory).count == 2)
    }

    @Test(arguments: ["managed", "external, directory: /etc/pki/kv"])
    func `a spare's outdated CAs count only while its intermediate CA would be used`(mode: String) throws {
        let document = try Fixture.document(spec: "tls: {clientCA: {mode: \(mode)}}")
        var view = try Fixture.view(of: Fixture.record { $0.inventory = document })
        view.agents["kv1"]?.clientTrustDigests = ["new"]
        let held = AgentPB.CertificateState(name: "client", trustDigests: ["new", "old"])
        #expect(VoterBundles.differ(from: held, on: "kv4", view) == (mode == "managed"))
    }

    @Test func `endpoints that were never recorded may be lost with any member`() throws {
        let known = try applications(credential(knowing: []))
        #expect(known.symptoms.map(\.level) == [.healthy])
        #expect(try known.losses(under: Fixture.document([1, 2, 4]).inventory).map(\.key) == ["cut off app"])
        #expect(known.losses(without: "kv2", "while it is drained").map(\.key) == ["cut off app"])
        #expect(known.losses(without: "kv4", "while this spare reboots").isEmpty)
    }

    @Test func `a certificate whose CA was never recorded may be lost with any CA, although it is in use`() throws {
        var view = try Fixture.view(of: Fixture.record { $0.issued = [credential()] })
        for name in ["kv1", "kv2", "kv3"] {
            view.members[name]?.clients = .init(knownSeconds: 86_400, entries: [.init(serial: "1", name: "app")])
            view.agents[name]?.clientTrustDigests = ["new", "old"]
        }
        let known = try #require(Applications(view, now: Fixture.now))
        #expect(known.losses(ifIssuedBy: "new", trusting: ["new", "old"]).isEmpty)
        #expect(known.losses(ifIssuedBy: "new", trusting: ["new"]).map(\.key) == ["cut off app"])
    }

    @Test(arguments: [3_600, 86_400] as [Int64])
    func `a new CA needs confirmation until every member has listed its clients for a day`(seconds: Int64) throws {
        var view = try Fixture.view(of: Fixture.record { _ in })
        for name in ["kv1", "kv2", "kv3"] {
            view.members[name]?.clients = .init(knownSeconds: name == "kv2" ? seconds : 86_400, entries: [])
            view.agents[name]?.clientTrustDigests = ["old", "new"]
        }
        let known = try #require(Applications(view, now: Fixture.now))
        #expect(known.losses(ifIssuedBy: "new", trusting: ["new", "old"]).isEmpty == (seconds == 86_400))
    }

    @Test(arguments: [false, true])
    func `a member's certificate is an application's too if it has come through the gateway`(usesGateway: Bool) throws {
        var view = try Fixture.view(of: Fixture.record { _ in })
        view.agents["kv1"]?.certificates = [.init(name: "client", serial: "1")]
        view.members["kv1"]?.clients = .init(knownSeconds: 3_600, entries: [.init(serial: "1", name: "kv1", usesGateway: usesGateway)])
        let known = try #require(Applications(view, now: Fixture.now))
        #expect(try known.losses(under: Fixture.document([2, 3, 4]).inventory).count == (usesGateway ? 1 : 0))
    }

    @Test func `a later certificate does not hide the endpoints of an earlier one`() throws {
        let known = try applications(credential(knowing: [1]), credential(serial: "2"))
        #expect(known.symptoms.map(\.level) == [.degraded] && known.dependingOn("kv1", missing: []) == ["app"])
        #expect(try known.losses(under: Fixture.document([2, 3, 4]).inventory).map(\.key) == ["cut off app"])
    }

    @Test func `an unknown client is named, whichever member it has used`() throws {
        let known = try applications(seen: [.init(serial: "9", name: "vault", address: "10.0.1.1", age: 3_000)])
        #expect(["kv1", "kv2"].map { known.losses(without: $0, "now").map(\.key) } == [["cut off vault at 10.0.1.1"], []])
        #expect(try known.losses(under: Fixture.document([2, 3, 4]).inventory).map(\.key) == ["cut off vault at 10.0.1.1"])
        #expect(try known.losses(under: Fixture.document([1, 3, 4]).inventory).map(\.key) == ["cut off vault at 10.0.1.1"])
        #expect(try known.losses(under: Fixture.document([1, 2, 3, 4, 5]).inventory).isEmpty)
    }

    @Test func `an application that would not survive a failure makes the cluster unhealthy`() throws {
        let levels = try [[1, 2, 3], [1, 2, 4], [1, 4, 5], [4, 5, 6]].map {
            try applications(credential(knowing: $0)).symptoms.map(\.level)
        }
        #expect(levels == [[], [.healthy], [.degraded], [.atRisk]])
    }

    @Test func `an expiry is announced a month ahead, until the application uses a successor`() throws {
        #expect(try applications(credential(daysLeft: 31)).symptoms.isEmpty)
        let old = credential(daysLeft: 29)
        let new = credential(serial: "2")
        #expect(try applications(old).symptoms.map(\.code) == [.applicationExpiry])
        #expect(try applications(old, new).symptoms.map(\.code) == [.applicationExpiry])
        #expect(try applications(old, new, seen: [.init(serial: "2", name: "app")]).symptoms.map(\.level) == [.healthy])
        let connection = AgentPB.SeenClient(serial: "1", name: "app", address: "10.0.1.1", notBefore: old.notBefore, notAfter: old.notAfter)
        #expect(try applications(old, new, seen: [connection]).symptoms.map(\.code) == [.applicationExpiry])
        #expect(try applications(seen: [connection]).symptoms.map(\.code) == [.applicationExpiry])
    }

    @Test func `an expiry is announced although another host of the application has a successor`() throws {
        let old = credential(daysLeft: 29)
        let new = credential(serial: "2")
        func findings(lastUse age: Int64) throws -> [Symptom] {
            let use = AgentPB.SeenClient(serial: "1", name: "app", notBefore: old.notBefore, notAfter: old.notAfter, age: age)
            return try applications(old, new, seen: [use, .init(serial: "2", name: "app", notAfter: new.notAfter)]).symptoms
        }
        #expect(try findings(lastUse: 600).map(\.code) == [.applicationExpiry] && findings(lastUse: 0).count == 1)
        #expect(try findings(lastUse: 2 * Self.day).map(\.level) == [.healthy])
        var view = try Fixture.view(of: Fixture.record { $0.issued = [old, new] })
        for name in view.members.keys { view.members[name]?.clients = nil }
        #expect(Applications(view, now: Fixture.now)?.symptoms.map(\.code) == [.applicationExpiry])
    }

    @Test func `a short certificate whose start was not recorded is judged by the one that a member has seen`() throws {
        var short = credential(daysLeft: 6)
        short.notBefore = 0
        let use = AgentPB.SeenClient(serial: "1", name: "app", notBefore: Fixture.now - Self.day, notAfter: short.notAfter)
        #expect(try applications(short).symptoms.map(\.code) == [.applicationExpiry])
        #expect(try applications(short, seen: [use]).symptoms.isEmpty)
    }

    @Test func `a connector that keeps an expiring certificate is reported, although its application is idle`() throws {
        let both = [credential(knowing: [], daysLeft: 1), credential(serial: "2", knowing: [])].map {
            var credential = $0
            credential.connector = "web1"
            return credential
        }
        let reports = try ["1", "2"].map { serial in
            try applications(both[0], both[1], seen: [.init(serial: serial, isProbe: true)]).symptoms.map(\.code)
        }
        #expect(reports == [[.applicationExpiry], []])
        var lasting = both[0]
        lasting.notAfter = both[1].notAfter
        #expect(try applications(lasting, both[1], seen: [.init(serial: "1", isProbe: true)]).symptoms.map(\.code) == [.applicationExpiry])
        // Its lifetime has been shortened.
        #expect(try applications(both[1], both[0]).symptoms.map(\.remedies) == [[.apply]])
    }

    @Test(arguments: [([3, 5, 6], false), ([2, 3, 6], true), ([], false)])
    func `self-healing keeps an application's last endpoint`(endpoints: [Int], isReplaced: Bool) throws {
        let document = try Fixture.document(spec: "policy: {autoReplace: on, replaceAfter: 60s}")
        var view = try Fixture.view(
            of: Fixture.record {
                $0.inventory = document
                $0.target = document
                $0.issued = [credential(knowing: endpoints)]
            })
        view.stop("kv3")
        var detector = FailureDetector(host: "kv1")
        for time in [0, 30, 60] { detector.record(view, at: .seconds(time), wall: Fixture.now) }
        let decisions = MaintenanceRules(host: "kv1", view)?.decisions(detector, attempts: 0, at: .seconds(60), wall: Fixture.now) ?? []
        #expect(decisions.contains(.start(.replace(Replacement(old: "kv3", new: "kv4")))) == isReplaced)
        #expect("\(decisions)".contains("last endpoint of app") != isReplaced)
    }

    /// One that has failed together with the member may run on its host.
    @Test(arguments: [(Int64(0), true), (70, true), (600, false)])
    func `self-healing keeps the only member that a connector may reach`(age: Int64, isReplaced: Bool) throws {
        var view = try viewWithConnector()
        for name in ["kv1", "kv2"] {
            view.members[name]?.clients = .init(knownSeconds: 3_600, entries: [.init(serial: "1", age: age, isProbe: true)])
        }
        view.stop("kv3")
        var detector = FailureDetector(host: "kv1")
        for time in [0, 30, 60] { detector.record(view, at: .seconds(time), wall: Fixture.now) }
        let decisions = MaintenanceRules(host: "kv1", view)?.decisions(detector, attempts: 0, at: .seconds(60), wall: Fixture.now) ?? []
        #expect(decisions.contains(.start(.replace(Replacement(old: "kv3", new: "kv4")))) == isReplaced)
        #expect("\(decisions)".contains("connector of app on web1") != isReplaced)
        #expect(Applications(view, now: Fixture.now)?.connectors(missingForMoreThan: .zero, besides: "web1") == [])
    }

    @Test func `etcd behind NAT is reported if its peers trust the clients' CA`() throws {
        let document = try Fixture.document(spec: "server: {engine: etcd, binary: /usr/bin/etcd}")
        var view = try Fixture.view(
            of: Fixture.record {
                $0.inventory = document
                $0.target = document
                $0.issued = [credential()]
            })
        for (name, peerCA, isBehindNAT) in [("kv1", "one", true), ("kv2", "one", false), ("kv3", "other", true)] {
            view.agents[name]?.clientTrustDigests = ["one"]
            view.agents[name]?.peerTrustDigests = [peerCA]
            view.agents[name]?.isBehindNat = isBehindNAT
        }
        #expect(Applications(view, now: Fixture.now)?.symptoms.map(\.host) == ["kv1"])
    }

    @Test func `with etcd, no application is named like a host`() throws {
        let applications = "applications: {kv1: {write: [/app/]}}"
        _ = try Fixture.document(spec: applications)
        let error = #expect(throws: (any Error).self) {
            try Fixture.document(spec: applications + "\n  server: {engine: etcd, binary: /usr/bin/etcd}")
        }
        #expect(String(describing: error).contains("JSON gateway"))
    }

    @Test func `only the applications' own users and roles are changed`() throws {
        let wanted = AgentPB.Access(of: try Fixture.document(spec: "applications: {app: {write: [/app/]}}").inventory, [])
        var present = wanted
        present.users += [.init(name: "root"), .init(name: "app.mine")]
        #expect(present.changes(to: wanted).isEmpty)
        #expect(present.changes(to: .init()) == [.deleteUser("app"), .deleteRole("covey:app:app")])
        #expect(AgentPB.Access().changes(to: wanted).last == .grantRole("covey:app:app", user: "app"))
    }

    private func access(_ application: String) throws -> AgentPB.Access {
        AgentPB.Access(of: try Fixture.document(spec: "applications: {app: {\(application)}}").inventory, [])
    }

    @Test func `while an application is listed, only the users of its withdrawn passwords are deleted`() throws {
        let wanted = try access("kind: patroni, write: [/app/]")
        var present = wanted
        present.users = ["app", "app.mine", "app.0123abcd"].map { .init(name: $0, roles: ["covey:app:app"]) }
        #expect(present.changes(to: wanted) == [.deleteUser("app.0123abcd")])
        #expect(!present.changes(to: .init()).contains(.deleteUser("app.mine")))
        present.users[0].roles.append("root")
        #expect(present.changes(to: wanted).first == .revokeRole("root", user: "app"))
    }

    @Test func `users and roles that no member has reported may have been changed by hand`() throws {
        let record = try #require(try viewWithConnector().record?.content)
        let listed = record.inventory.inventory
        let unlisted = try Fixture.document().inventory
        #expect(AgentPB.Access.manualLosses(of: nil, in: record, under: listed).count == 1)
        #expect(AgentPB.Access.manualLosses(of: nil, in: record, under: unlisted).count == 1)
        #expect(AgentPB.Access.manualLosses(of: .init(of: record, under: listed), in: record, under: listed).isEmpty)
        #expect(AgentPB.Access.manualLosses(of: nil, in: try Fixture.record(), under: unlisted).isEmpty)
    }

    @Test func `whatever was granted by hand is named before it is taken away`() throws {
        let listed = try access("write: [/app/], read: [/shared/]")
        func losses(under wanted: AgentPB.Access = listed, _ change: (inout AgentPB.Access) -> Void) -> [String] {
            var present = listed
            change(&present)
            return present.manualAccess(lostIn: wanted, from: listed).map { "\($0.name): \($0.text)" }
        }
        #expect(losses(under: try access("read: [/app/]")) { _ in }.isEmpty && losses(under: .init()) { _ in }.isEmpty)
        #expect(losses { $0.roles[0].grants[0].kind = AgentPB.AccessGrant.read }.isEmpty)
        #expect(losses { $0.roles[0].grants[1].kind = AgentPB.AccessGrant.readWrite }.first?.contains("permission on /shared/") == true)
        #expect(losses { $0.roles[0].grants.append(.init(key: Array("/more".utf8))) }.first?.contains("permission on /more") == true)
        let nested = AgentPB.AccessGrant(key: Array("/z/a/".utf8), rangeEnd: Array("/z/a0".utf8), kind: AgentPB.AccessGrant.readWrite)
        #expect(losses(under: try access("write: [/z/]")) { $0.roles[0].grants.append(nested) }.isEmpty)
        #expect(losses(under: try access("read: [/z/]")) { $0.roles[0].grants.append(nested) }.count == 1)
        #expect(losses(under: .init()) { $0.users.append(.init(name: "worker", roles: ["covey:app:app"])) }.count == 1)
        #expect(losses { $0.users[0].roles.append("root") }.first?.hasPrefix("app: its user loses the role root") == true)
        let orphaned = losses {
            $0.roles.append(.init(name: "covey:app:old"))
            $0.users.append(.init(name: "mine", roles: ["covey:app:old"]))
        }
        #expect(orphaned.first?.hasPrefix("mine: the role covey:app:old is deleted") == true)
    }
}

@Suite struct MemberSelectionTests {
    private let all = ["a:1", "b:1", "c:1"]

    @Test func `connections go to members that have passed a probe, and otherwise to any of this cluster`() {
        var selection = MemberSelection(members: all)
        #expect(selection.next(without: []) == nil)
        selection.identified("c:1", isOwn: true)
        #expect(selection.next(without: []) == "c:1")
        selection.identified("c:1", isOwn: false)
        #expect(selection.next(without: []) == nil)
        selection.succeeded("b:1", voters: all, at: .zero)
        #expect((0..<3).map { _ in selection.next(without: []) } == ["b:1", "b:1", "b:1"])
        #expect(selection.next(without: ["b:1"]) == nil, "being listed does not identify a server")
    }

    @Test func `one member cannot change the list against the others`() {
        var selection = MemberSelection(members: all)
        for member in all.reversed() { selection.succeeded(member, voters: member == "c:1" ? ["c:1", "x:1"] : all, at: .zero) }
        #expect(selection.members == all)
        for member in ["a:1", "b:1"] { selection.succeeded(member, voters: ["a:1", "b:1", "d:1"], at: .zero) }
        #expect(selection.members == ["a:1", "b:1", "d:1"])
    }

    @Test func `a member that responds alone changes the list only if the agents have given up the others`() {
        var selection = MemberSelection(members: all)
        selection.hints = all
        for member in ["a:1", "b:1"] { selection.failed(member) }
        selection.succeeded("c:1", voters: ["c:1"], at: .zero)
        #expect(selection.members == all)
        selection.hints = ["c:1"]
        selection.succeeded("c:1", voters: ["c:1"], at: .zero)
        #expect(selection.members == ["c:1"])
    }

    @Test func `a hint counts only when no member serves, and after a probe`() {
        var selection = MemberSelection(members: all)
        selection.hints = ["x:1"]
        selection.succeeded("a:1", voters: all, at: .zero)
        #expect(selection.toProbe == all)
        for member in all { selection.failed(member) }
        #expect(selection.toProbe.contains("x:1") && selection.next(without: Set(all)) == nil)
        selection.succeeded("x:1", voters: ["x:1"], at: .zero)
        #expect(selection.healthy == ["x:1"])
    }

    @Test func `connections are closed only if another member would do better`() {
        var selection = MemberSelection(members: all)
        for _ in 0..<2 { selection.failed("a:1") }
        #expect(!selection.shouldLeave("a:1", lastListed: .seconds(9), at: .seconds(9)))
        for _ in 0..<2 { selection.succeeded("b:1", voters: all, at: .seconds(9)) }
        #expect(selection.shouldLeave("a:1", lastListed: .seconds(9), at: .seconds(9)))
        #expect(!selection.shouldLeave("a:1", lastListed: .seconds(3), at: .seconds(3)))
    }
}
