// `covey certs rotate-ca`: replaces an authority while clients and members go on working. `CARotation` decides what to do next from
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

package struct CARotationProcedure: Procedure {
    package static let kind = "rotate-ca"

    package struct Parameters: Sendable, Equatable {
        package var role: IntermediateCAKind
        /// The authority to replace. A new one is created only while this one still issues certificates.
        package var from: String
        /// For how many seconds no client may have used a certificate of the old authority before it is removed.
        package var quietPeriod: Int64
        /// Clients that the operator has waived, by name or address.
        package var waived: Set<String>
        /// The authority's key may have been stolen. Nothing vouches for the authority any more, and no client is waited for.
        package var isCompromised: Bool

        package init(role: IntermediateCAKind, from: String, quiet: Int64, waived: Set<String> = [], isCompromised: Bool = false) {
            (self.role, self.from, self.quietPeriod, self.waived, self.isCompromised) = (role, from, quiet, waived, isCompromised)
        }
    }

    private let parameters: Parameters
    private let remainingClients = RemainingClients()

    package init(_ parameters: Parameters) { self.parameters = parameters }

    package var arguments: [String] {
        [parameters.role.rawValue, "--from=\(parameters.from)", "--quiet=\(parameters.quietPeriod)"]
            + (parameters.isCompromised ? ["--compromised"] : [])
            + parameters.waived.sorted().map { "--waive=\($0)" }
    }

    package init(recorded arguments: [String]) {
        func values(_ name: String) -> [String] {
            arguments.filter { $0.hasPrefix("--\(name)=") }.map { String($0.dropFirst(name.utf8.count + 3)) }
        }
        self.init(
            Parameters(
                role: arguments.words.first.flatMap { IntermediateCAKind(rawValue: $0) } ?? .peer, from: values("from").first ?? "",
                quiet: values("quiet").first.flatMap { Int64($0) } ?? 0, waived: Set(values("waive")),
                isCompromised: arguments.contains("--compromised")))
    }

    /// The clients that still need the old authority; empty when the rotation is complete.
    package var waiting: [CARotation.Client] { remainingClients.clients.withLock { $0 } }

    /// Every host must answer, because a host that does not learn about the new authority would refuse all others.
    package func check(_ fleet: Fleet, isResuming: Bool) async throws(OperationError) {
        guard fleet.identity.caSet != nil else { throw OperatorCertificateGrant.missingCAKeysFailure }
        let view = await fleet.observe()
        let ledger = try view.activeLedger()
        let unreachable = fleet.inventory.hosts.map(\.name).filter { view.agents[$0] == nil }
        guard unreachable.isEmpty else {
            throw OperationError(
                code: 3,
                text:
                    "the agents on \(unreachable.joined(separator: ", ")) are unreachable, but every host must receive the new "
                    + "CA. Nothing was changed. Start the agents, or remove retired hosts from \(fleet.file.path)")
        }
        let context = SafetyCheckContext(
            inventory: fleet.inventory, ledger: ledger, isResuming: isResuming, checks: [.quorum, .members, .certificates, .clock])
        // Certificates can be renewed without a quorum, and with a compromised key nobody should wait for one.
        if !parameters.isCompromised { try await fleet.runSafetyChecks(context, SafetyCheckOverrides(), view) }
    }

    package func steps(_ fleet: Fleet, _ lock: Fleet.LockToken, isResuming: Bool) async -> [ProcedureStep] {
        [.selfReporting { fleet, lock throws(OperationError) in try await advance(fleet, lock) }]
    }

    private func advance(_ first: Fleet, _ lock: Fleet.LockToken) async throws(OperationError) {
        var fleet = first
        var done: CARotation.Step?
        while true {
            var store = try fleet.caStore(parameters.role)
            let hosts = try await fleet.trust(parameters.role)
            let mayBegin = store.names.current == parameters.from
            var step = CARotation.next(store.names, hosts, mayBegin: mayBegin)
            // Members are asked for their clients only when somebody could be cut off.
            if case .trust(_, let caSet) = step, caSet == [store.names.current], let former = store.names.previous {
                let clients = parameters.isCompromised ? [] : try await fleet.clients(needing: former, parameters)
                step = CARotation.next(store.names, hosts, waiting: clients, mayBegin: mayBegin)
            }
            guard step != done else {
                throw OperationError(
                    code: 4, text: "the CA rotation is stuck: step \(step) ran, but the hosts report no change. Run `covey doctor`")
            }
            done = step
            try fleet.checkInterruption(before: "the next step of the rotation")
            first.agents.hasMadeChanges.set()
            switch step {
            case .make:
                try fleet.updateCAStore { () throws(PKIError) in
                    try store.createNext(now: fleet.caSet.now, seconds: parameters.role.lifetimeSeconds(fleet.inventory))
                }
                fleet.events.log("created \(store.names.next ?? ""); it does not issue certificates yet")
            case .trust(let names, let caSet):
                try await fleet.trust(lock, names, TrustCAsCommand(role: parameters.role, bundle: store.bundle(of: caSet)))
                continue
            case .activate:
                try fleet.updateCAStore { () throws(PKIError) in
                    try store.promoteNext(
                        isBridged: !parameters.isCompromised, operators: fleet.operatorSerials(parameters.role), now: fleet.caSet.now)
                }
                fleet.events.log("every host trusts both CAs; \(store.names.current) now issues the certificates")
            case .reissue(let names):
                try await fleet.reissue(lock, names, parameters.role)
                continue
            case .wait(let clients):
                remainingClients.clients.withLock { $0 = clients }
                return
            case .retire:
                try fleet.updateCAStore { () throws(PKIError) in try store.retirePrevious() }
                fleet.events.log("\(parameters.role == .agent ? "no agent" : "no member") accepts certificates from the old CA any more")
            case .done: return
            }
            // The shelf has changed, so this machine may present and trust other certificates now.
            fleet = try await fleet.withReloadedCredentials()
        }
    }

    private final class RemainingClients: Sendable { let clients = Mutex<[CARotation.Client]>([]) }
}

extension IntermediateCAKind {
    fileprivate func lifetimeSeconds(_ inventory: Inventory) -> Int64 {
        guard let role = CARole(rawValue: rawValue) else { return 10 * 365 * 86_400 }
        return role.settings(inventory).lifetime / GoDuration.second
    }
}

extension Fleet {
    package func caStore(_ role: IntermediateCAKind) throws(OperationError) -> CAStore {
        do throws(PKIError) { return try CAStore(caSet.directory.pki, role) } catch { throw OperationError(text: "\(error)") }
    }

    fileprivate func updateCAStore(_ body: () throws(PKIError) -> Void) throws(OperationError) {
        do throws(PKIError) { try body() } catch { throw OperationError(code: 4, text: "\(error)") }
    }

    /// Uses the certificates that this machine has now. Connections that began with the earlier ones end, because members count
    /// them.
    fileprivate func withReloadedCredentials() async throws(OperationError) -> Fleet {
        await memberHTTP.resetConnections()
        return try Fleet(self, file, text, caSet.directory)
    }

    // MARK: Looking

    /// What each host trusts and shows in this role, according to the host and to its port.
    package func trust(_ role: IntermediateCAKind) async throws(OperationError) -> [String: CARotation.Host] {
        let seen = await agents.observe(inventory.hosts.map(\.name), cluster)
        let ledger = try Observation(agents: seen, members: [:]).activeLedger()
        let names = role == .agent ? inventory.hosts.map(\.name) : ledger.members.map(\.name)
        var all: [String: CARotation.Host] = [:]
        for name in names {
            guard let host = CARotation.Host(try await query(TrustedCAsQuery(role), of: name)) else {
                throw OperationError(code: 4, text: "\(name) did not report which CAs it trusts")
            }
            all[name] = host
        }
        return all
    }

    /// The clients outside the cluster that would be refused without the authority. A member that cannot say counts as one.
    fileprivate func clients(needing former: String, _ parameters: CARotationProcedure.Parameters) async throws(OperationError)
        -> [CARotation
        .Client]
    {
        switch parameters.role {
        case .peer: return []
        case .agent:
            return try operatorsOnOldCA().filter { !parameters.waived.contains($0) }.map {
                CARotation.Client(name: $0, address: "", age: 0)
            }
        case .client: break
        }
        var all: [CARotation.Client] = []
        for (member, usage) in await clientCertificateUsage().sorted(by: { $0.key < $1.key }) {
            if let usage {
                all += usage.clientsDependingOn(former, of: member, quiet: parameters.quietPeriod, waived: parameters.waived)
            } else if !parameters.waived.contains(member) {
                all.append(CARotation.Client(name: "(\(member) does not report its clients)", address: member, age: 0))
            }
        }
        var known: Set<String> = []
        return all.filter { known.insert("\($0.name) \($0.address)").inserted }
    }

    /// The serial numbers of valid certificates that people have.
    fileprivate func operatorSerials(_ role: IntermediateCAKind) throws(PKIError) -> [String] { try operatorRecords(role).map(\.serial) }

    private func operatorRecords(_ role: IntermediateCAKind) throws(PKIError) -> [AgentPB.IssuedCertificate] {
        let revoked = Set(try caSet.revoked.all(now: caSet.now).map(\.serial))
        return try caSet.issuedIndex.all(now: caSet.now).filter {
            $0.ca == role.rawValue && $0.owner.hasPrefix(OperatorCertificateGrant.ownerPrefix) && !revoked.contains($0.serial)
        }
    }

    /// Operators whose certificate for agents still comes from the old authority, according to the book of issued ones.
    private func operatorsOnOldCA() throws(OperationError) -> [String] {
        let store = try caStore(.agent)
        let theirs: [AgentPB.IssuedCertificate], before: Set<String>
        do throws(PKIError) { (theirs, before) = (try operatorRecords(.agent), try store.previousOperatorSerials()) } catch {
            throw OperationError(text: "\(error)")
        }
        // A client with a certificate of the new authority no longer needs the old one.
        let late = Set(theirs.filter { before.contains($0.serial) }.map(\.owner))
            .subtracting(theirs.filter { !before.contains($0.serial) }.map(\.owner))
        return late.sorted().map { String($0.dropFirst(OperatorCertificateGrant.ownerPrefix.utf8.count)) }
    }

    /// The clients of each member; nil when the member does not answer, or runs upstream's etcd, which does not record them.
    package func clientCertificateUsage() async -> [String: ClientCertificateUsage?] {
        let members = await observe().ledger?.members.map(\.name) ?? []
        let hosts = inventory.hosts.filter { members.contains($0.name) }
        let responses = await hosts.concurrentMap { [memberHTTP] host -> ClientCertificateUsage? in
            guard case .success(let response) = await memberHTTP.send(host.address, host.clientPort, "/covey/clients"),
                response.status == 200
            else { return nil }
            return response.json.flatMap { ClientCertificateUsage($0) }
        }
        return Dictionary(uniqueKeysWithValues: zip(hosts.map(\.name), responses))
    }

    // MARK: Acting

    /// One host after the other. Each must show the change on its ports, or its old bundle comes back.
    fileprivate func trust(_ lock: LockToken, _ names: [String], _ wanted: TrustCAsCommand) async throws(OperationError) {
        for name in names { events.log(name, try await execute(wanted, lock, on: name, seconds: 30).evidence) }
        // Upstream's server reads the trusted authorities only when it starts.
        if wanted.role != .agent, inventory.installedBinary != nil { try await restarts.roll(lock, only: nil, among: Set(names)) }
    }

    /// Holders come first, so that nothing from the old authority is issued afterwards.
    fileprivate func reissue(_ lock: LockToken, _ names: [String], _ role: IntermediateCAKind) async throws(OperationError) {
        if let (host, reason) = await intermediateCAs.distribute(lock).sorted(by: { $0.key < $1.key }).first {
            throw OperationError(code: 4, text: "\(host): \(reason)")
        }
        guard role != .agent else {
            let failed = await agentCertificates.renew(lock, names, onlyDue: false).sorted { $0.key < $1.key }
            guard let (host, reason) = failed.first else { return }
            throw OperationError(code: 4, text: "\(host): \(reason)")
        }
        for name in names {
            try await issueCertificates(lock, [name], isForced: true)
            try await handshakes.verifyServedCertificates(name)
            events.log(name, "presents certificates from the new CA")
        }
    }
}
