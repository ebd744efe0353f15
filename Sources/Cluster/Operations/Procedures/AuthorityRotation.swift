// `covey certs rotate-ca`: replaces an authority while clients and members go on working. `Rotation` decides what to do next from
// what the operator's machine and the hosts have and show. This code does it, looks, and asks again, so it does not matter where or
// why it was interrupted.

import AgentAPI
import CLI
import Certificates
import Crypto
import Inventory
import Linux
import Planner
import Protobuf

package struct AuthorityRotation: Procedure {
    package static let kind = "rotate-ca"

    package struct Wish: Sendable, Equatable {
        package var role: HeldAuthority
        /// The authority to replace. A new one is created only while this one still issues certificates.
        package var from: String
        /// For how many seconds no client may have used a certificate of the old authority before it is removed.
        package var quiet: Int64
        /// Clients that the operator has waived, by name or address.
        package var waived: Set<String>
        /// The authority's key may have been stolen. Nothing vouches for the authority any more, and no client is waited for.
        package var isCompromised: Bool

        package init(role: HeldAuthority, from: String, quiet: Int64, waived: Set<String> = [], isCompromised: Bool = false) {
            (self.role, self.from, self.quiet, self.waived, self.isCompromised) = (role, from, quiet, waived, isCompromised)
        }
    }

    private let wish: Wish
    private let left = Left()

    package init(_ wish: Wish) { self.wish = wish }

    package var arguments: [String] {
        [wish.role.rawValue, "--from=\(wish.from)", "--quiet=\(wish.quiet)"] + (wish.isCompromised ? ["--compromised"] : [])
            + wish.waived.sorted().map { "--waive=\($0)" }
    }

    package init(recorded arguments: [String]) {
        func values(_ name: String) -> [String] {
            arguments.filter { $0.hasPrefix("--\(name)=") }.map { String($0.dropFirst(name.utf8.count + 3)) }
        }
        self.init(
            Wish(
                role: arguments.words.first.flatMap { HeldAuthority(rawValue: $0) } ?? .peer, from: values("from").first ?? "",
                quiet: values("quiet").first.flatMap { Int64($0) } ?? 0, waived: Set(values("waive")),
                isCompromised: arguments.contains("--compromised")))
    }

    /// The clients that still need the old authority; empty when the rotation is complete.
    package var waiting: [Rotation.Client] { left.clients.withLock { $0 } }

    /// Every host must answer, because a host that does not learn about the new authority would refuse all others.
    package func check(_ fleet: Fleet, isResuming: Bool) async throws(FleetFailure) {
        guard fleet.identity.authorities != nil else { throw OperatorGrant.isElsewhere }
        let view = await fleet.look()
        let ledger = try view.activeLedger()
        let silent = fleet.inventory.hosts.map(\.name).filter { view.agents[$0] == nil }
        guard silent.isEmpty else {
            throw FleetFailure(
                code: 3,
                text:
                    "the agents on \(silent.joined(separator: ", ")) are unreachable, but every host must receive the new "
                    + "CA. Nothing was changed. Start the agents, or remove retired hosts from \(fleet.file.path)")
        }
        let context = GateContext(
            inventory: fleet.inventory, ledger: ledger, isResuming: isResuming, gates: [.quorum, .members, .certificates, .clock])
        // Certificates can be renewed without a quorum, and with a compromised key nobody should wait for one.
        if !wish.isCompromised { try await fleet.pass(context, Overrides(), view) }
    }

    package func steps(_ fleet: Fleet, _ held: Fleet.Held, isResuming: Bool) async -> [ProcedureStep] {
        [.part { fleet, held throws(FleetFailure) in try await goOn(fleet, held) }]
    }

    private func goOn(_ first: Fleet, _ held: Fleet.Held) async throws(FleetFailure) {
        var fleet = first
        var done: Rotation.Step?
        while true {
            var shelf = try fleet.shelf(wish.role)
            let hosts = try await fleet.trust(wish.role)
            let mayBegin = shelf.names.current == wish.from
            var step = Rotation.next(shelf.names, hosts, mayBegin: mayBegin)
            // Members are asked for their clients only when somebody could be cut off.
            if case .trust(_, let authorities) = step, authorities == [shelf.names.current], let former = shelf.names.former {
                let clients = wish.isCompromised ? [] : try await fleet.clients(needing: former, wish)
                step = Rotation.next(shelf.names, hosts, waiting: clients, mayBegin: mayBegin)
            }
            guard step != done else { throw FleetFailure(code: 4, text: "this step had no visible effect on the hosts: \(step)") }
            done = step
            try fleet.goOn(before: "the next step of the rotation")
            first.agents.changes.set()
            switch step {
            case .make:
                try fleet.change { () throws(PKIError) in
                    try shelf.makeNext(now: fleet.authorities.now, seconds: wish.role.lifetimeSeconds(fleet.inventory))
                }
                fleet.events.tell("created \(shelf.names.next ?? ""); it does not issue certificates yet")
            case .trust(let names, let authorities):
                try await fleet.trust(held, names, TrustOrder(role: wish.role, bundle: shelf.bundle(of: authorities)))
                continue
            case .takeOver:
                try fleet.change { () throws(PKIError) in
                    try shelf.takeOver(
                        isBridged: !wish.isCompromised, operators: fleet.operatorSerials(wish.role), now: fleet.authorities.now)
                }
                fleet.events.tell("every host trusts both CAs; \(shelf.names.current) now issues the certificates")
            case .reissue(let names):
                try await fleet.reissue(held, names, wish.role)
                continue
            case .wait(let clients):
                left.clients.withLock { $0 = clients }
                return
            case .retire:
                try fleet.change { () throws(PKIError) in try shelf.retire() }
                fleet.events.tell("\(wish.role == .agent ? "no agent" : "no member") accepts certificates from the old CA any more")
            case .done: return
            }
            // The shelf has changed, so this machine may present and trust other certificates now.
            fleet = try await fleet.renewed()
        }
    }

    private final class Left: Sendable { let clients = Mutex<[Rotation.Client]>([]) }
}

extension HeldAuthority {
    fileprivate func lifetimeSeconds(_ inventory: Inventory) -> Int64 {
        guard let role = AuthorityRole(rawValue: rawValue) else { return 10 * 365 * 86_400 }
        return role.settings(inventory).lifetime / GoDuration.second
    }
}

extension Fleet {
    package func shelf(_ role: HeldAuthority) throws(FleetFailure) -> AuthorityShelf {
        do throws(PKIError) { return try AuthorityShelf(authorities.folder.pki, role) } catch { throw FleetFailure(text: "\(error)") }
    }

    fileprivate func change(_ body: () throws(PKIError) -> Void) throws(FleetFailure) {
        do throws(PKIError) { try body() } catch { throw FleetFailure(code: 4, text: "\(error)") }
    }

    /// Uses the certificates that this machine has now. Connections that began with the earlier ones end, because members count
    /// them.
    fileprivate func renewed() async throws(FleetFailure) -> Fleet {
        await gateway.beginAnew()
        return try Fleet(self, file, text, authorities.folder)
    }

    // MARK: Looking

    /// What each host trusts and shows in this role, according to the host and to its port.
    package func trust(_ role: HeldAuthority) async throws(FleetFailure) -> [String: Rotation.Host] {
        let seen = await agents.observe(inventory.hosts.map(\.name), cluster)
        let ledger = try View(agents: seen, members: [:]).activeLedger()
        let names = role == .agent ? inventory.hosts.map(\.name) : ledger.members.map(\.name)
        var all: [String: Rotation.Host] = [:]
        for name in names {
            guard let host = Rotation.Host(try await ask(TrustQuestion(role), of: name)) else {
                throw FleetFailure(code: 4, text: "\(name) did not report which CAs it trusts")
            }
            all[name] = host
        }
        return all
    }

    /// The clients outside the cluster that would be refused without the authority. A member that cannot say counts as one.
    fileprivate func clients(needing former: String, _ wish: AuthorityRotation.Wish) async throws(FleetFailure) -> [Rotation.Client] {
        switch wish.role {
        case .peer: return []
        case .agent: return try operatorsLeft().filter { !wish.waived.contains($0) }.map { Rotation.Client(name: $0, address: "", age: 0) }
        case .client: break
        }
        var all: [Rotation.Client] = []
        for (member, sight) in await clientSights().sorted(by: { $0.key < $1.key }) {
            if let sight {
                all += sight.needing(former, of: member, quiet: wish.quiet, waived: wish.waived)
            } else if !wish.waived.contains(member) {
                all.append(Rotation.Client(name: "(\(member) does not report its clients)", address: member, age: 0))
            }
        }
        var known: Set<String> = []
        return all.filter { known.insert("\($0.name) \($0.address)").inserted }
    }

    /// The serial numbers of valid certificates that people have.
    fileprivate func operatorSerials(_ role: HeldAuthority) -> [String] { operatorRecords(role).map(\.serial) }

    private func operatorRecords(_ role: HeldAuthority) -> [AgentPB.IssuedCertificate] {
        let revoked = Set(authorities.revoked.all(now: authorities.now).map(\.serial))
        return authorities.book.all(now: authorities.now).filter {
            $0.authority == role.rawValue && $0.owner.hasPrefix(OperatorGrant.ownerPrefix) && !revoked.contains($0.serial)
        }
    }

    /// Operators whose certificate for agents still comes from the old authority, according to the book of issued ones.
    private func operatorsLeft() throws(FleetFailure) -> [String] {
        let (theirs, before) = (operatorRecords(.agent), try shelf(.agent).operatorsBefore)
        // A client with a certificate of the new authority no longer needs the old one.
        let late = Set(theirs.filter { before.contains($0.serial) }.map(\.owner))
            .subtracting(theirs.filter { !before.contains($0.serial) }.map(\.owner))
        return late.sorted().map { String($0.dropFirst(OperatorGrant.ownerPrefix.utf8.count)) }
    }

    /// The clients of each member; nil when the member does not answer, or runs upstream's etcd, which does not record them.
    package func clientSights() async -> [String: ClientSight?] {
        let members = await look().ledger?.members.map(\.name) ?? []
        let hosts = inventory.hosts.filter { members.contains($0.name) }
        let answers = await hosts.sideBySide { [gateway] host -> ClientSight? in
            guard case .success(let answer) = await gateway.ask(host.address, host.clientPort, "/covey/clients"), answer.status == 200
            else { return nil }
            return answer.json.flatMap { ClientSight($0) }
        }
        return Dictionary(uniqueKeysWithValues: zip(hosts.map(\.name), answers))
    }

    // MARK: Acting

    /// One host after the other. Each must show the change on its ports, or its old bundle comes back.
    fileprivate func trust(_ held: Held, _ names: [String], _ wanted: TrustOrder) async throws(FleetFailure) {
        for name in names { events.tell(name, try await order(wanted, held, on: name, seconds: 30).evidence) }
        // Upstream's server reads the trusted authorities only when it starts.
        if wanted.role != .agent, inventory.installedProgram != nil { try await restarts.roll(held, only: nil, among: Set(names)) }
    }

    /// Holders come first, so that nothing from the old authority is issued afterwards.
    fileprivate func reissue(_ held: Held, _ names: [String], _ role: HeldAuthority) async throws(FleetFailure) {
        if let (host, reason) = await holders.distribute(held).sorted(by: { $0.key < $1.key }).first {
            throw FleetFailure(code: 4, text: "\(host): \(reason)")
        }
        guard role != .agent else {
            let failed = await identities.renew(held, names, onlyDue: false).sorted { $0.key < $1.key }
            guard let (host, reason) = failed.first else { return }
            throw FleetFailure(code: 4, text: "\(host): \(reason)")
        }
        for name in names {
            try await certify(held, [name], isForced: true)
            try await handshakes.prove(name)
            events.tell(name, "presents certificates from the new CA")
        }
    }
}
