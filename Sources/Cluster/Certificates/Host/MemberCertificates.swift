// The certificates of this host's member. New ones go into a new directory, which one renamed link activates. If the ports do not present
// them, the link is switched back. Keys are generated here and never leave the host.

import Advice
import AgentProtocol
import Crypto
import IO
import Inventory
import JSON
import Linux
import Primitives
import Rules

/// One certificate on the disk.
package struct MemberCertificateState: Sendable {
    package var kind: CertificateKind
    var certificate: Certificate?
    /// Why the certificate cannot be used; nil when it can.
    package var problem: String?
    package var age: RenewalRules.CertificateAge
    /// Seconds since 1970.
    var due: Int64
    var begins: Int64
    /// The host issues this certificate from its own intermediate CA.
    package var isIssuedHere: Bool
    /// The host requests this certificate from an external issuer.
    var isRequested = false
    /// The certificate that follows it in its file.
    var issuer: Certificate?
    /// The directory with the externally issued certificate; nil if Covey issues or requests it.
    var directory: String?
    /// There is a new, valid certificate besides the one in use, or a new bundle for a requested certificate.
    var hasExternalUpdate = false
    /// Why the new certificate cannot be used.
    var refusal: String?

    var renewsItself: Bool { isIssuedHere || isRequested }
}

/// A switch to new certificates. It is recorded beforehand, so that it is verified even after a crash.
package struct PendingRenewal: Sendable, Equatable {

    /// The names of the directories; the old one is empty when there was none.
    var old: String
    var new: String
    /// The serial numbers that the ports must present, by kind.
    package var serials: [String: String]

    init(old: String, new: String, serials: [String: String]) {

        self.old = old
        self.new = new
        self.serials = serials
    }

    init?(_ json: JSONValue) {
        guard let old = json["old"]?.string, let new = json["new"]?.string,
            let serials = json["serials"]?.members
        else { return nil }
        self.init(old: old, new: new, serials: [:])
        for serial in serials { self.serials[serial.name] = serial.value.string }
    }

    var json: JSONValue {
        .object([
            .init("old", .string(old)), .init("new", .string(new)),
            .init("serials", .object(serials.sorted { $0.key < $1.key }.map { .init($0.key, .string($0.value)) })),
        ])
    }
}

package final class MemberCertificates {
    private let machine: Machine

    private let log: StepLog
    private let generations: CertificateGenerations
    private let intermediates: IntermediateCAs
    /// Why the last automatic renewal failed, and when.
    private var failure: (reason: String, time: Int64)?
    /// Why this spare's last trial of its issuers failed.
    package var spareIssuerFailure: String?

    package init(_ machine: Machine, _ log: StepLog) {
        (self.machine, self.log, generations, intermediates) = (machine, log, CertificateGenerations(machine), IntermediateCAs(machine))
    }

    /// A file that cannot be examined counts as present, so that the attempt to use it reports the error.
    package func hasIssuer(_ kind: CertificateKind, _ inventory: Inventory) -> Bool {
        ExternalCertificate.directory(kind, inventory) != nil && machine.disk.mayExist(machine.paths.agent.issuerFile(kind.ca))
    }

    /// Nil unless this host is a spare of a running cluster, and has an issuer.
    package func inventoryOfSpareWithIssuer() -> Inventory? {
        guard let record = machine.knownRecord, let membership = record.activeMembership, membership.member(named: machine.name) == nil
        else { return nil }
        let inventory = record.inventory.inventory
        let isSpare = inventory.hosts.contains { $0.name == machine.name && $0.role == .spare }
        return isSpare && CertificateKind.allCases.contains { hasIssuer($0, inventory) } ? inventory : nil
    }

    package func leaves(_ inventory: Inventory) -> [MemberCertificateState] {
        guard let me = inventory.hosts.first(where: { $0.name == machine.name }) else { return [] }
        let rules = RenewalRules(inventory, machine.name)
        let directory = machine.paths.tls
        let revoked = Set((machine.knownRecord?.revoked ?? []).map(\.serial))
        var all = CertificateKind.inUse(inventory).map { kind in
            // A certificate that cannot be read counts as missing, which `problem` reports.
            let chain = (try? machine.parsedFiles.certificates("\(directory)/\(kind.rawValue).crt")) ?? []
            let trusted = (try? machine.parsedFiles.certificates("\(directory)/\(kind.ca.bundle)")) ?? []
            let key = try? machine.parsedFiles.key("\(directory)/\(kind.rawValue).key")
            var problem = machine.parsedFiles.problem(
                kind.rawValue, chain + trusted, key, names: kind.names(me, inventory), now: machine.now
            ) {
                kind.problem(chain, key, trusted: trusted, me, inventory, now: machine.now)
            }
            if problem == nil && key == nil { problem = "has no private key on this host" }
            if problem == nil, let index = chain.firstIndex(where: { revoked.contains(Hexadecimal.encode($0.serial)) }) {
                problem = index == 0 ? "was revoked" : "was issued by an intermediate CA that was revoked"
            }
            let (first, last) = (chain.first?.notBefore ?? 0, chain.first?.notAfter ?? 0)
            return MemberCertificateState(
                kind: kind, certificate: chain.first, problem: problem, age: rules.age(first, last, now: machine.now),
                due: rules.due(first, last), begins: rules.begins(first, last, serial: chain.first?.serial ?? []),
                isIssuedHere: inventory.renewsOnHosts && ExternalCertificate.directory(kind, inventory) == nil,
                issuer: chain.dropFirst().first)
        }
        for index in all.indices {
            let kind = all[index].kind
            guard let outside = ExternalCertificate.directory(kind, inventory) else { continue }
            if hasIssuer(kind, inventory) {
                // A bundle that cannot be read counts as new, so that the renewal reports the error.
                let given = bestEffort { try machine.disk.read(ExternalCertificate.bundleFile(kind, inventory, root: machine.paths.root)) }
                all[index].isRequested = true
                all[index].hasExternalUpdate = given != bestEffort { try machine.disk.read("\(directory)/\(kind.ca.bundle)") }
                continue
            }
            all[index].directory = outside
            do throws(ExternalCertificate.Refusal) {
                let given = try ExternalCertificate(kind, me, inventory, root: machine.paths.root, now: machine.now, on: machine.disk)
                all[index].hasExternalUpdate = given.differs(kind, than: directory, on: machine.disk)
            } catch { all[index].refusal = error.description }
        }
        // They share a bundle, so either all of them are replaced or none.
        for role in CARole.allCases where all.contains(where: { $0.kind.ca == role && $0.refusal != nil }) {
            for index in all.indices where all[index].kind.ca == role { all[index].hasExternalUpdate = false }
        }
        return all
    }

    /// Copies certificates that others have put on this host. Problems are reported before anything is changed.
    package func importExternal(
        _ kinds: [CertificateKind], _ inventory: Inventory, into next: String
    ) throws(AgentError) {
        guard let me = inventory.hosts.first(where: { $0.name == machine.name }) else {
            throw AgentError(.refused, "\(machine.name) is not in the inventory")
        }
        for kind in kinds where ExternalCertificate.directory(kind, inventory) != nil {
            guard !hasIssuer(kind, inventory) else {
                throw AgentError(.refused, "the issuer for the \(kind.ca.rawValue) CA on \(machine.name) needs spec.tls.renewal: hosts")
            }
            try machine.perform { () throws(ExternalCertificate.Refusal) in
                let given = try ExternalCertificate(kind, me, inventory, root: machine.paths.root, now: machine.now, on: machine.disk)
                do throws(PKIError) { try given.write(kind, to: next, on: machine.disk) } catch {
                    throw ExternalCertificate.Refusal(description: "\(error)")
                }
            }
        }
    }

    /// Nil unless the host has a member. Other hosts may have old certificates, which are not renewed.
    package func memberInventory() -> Inventory? {
        machine.knownRecord?.activeMembership?.member(named: machine.name) == nil ? nil : machine.renderedInventory
    }

    func describe(_ seen: inout AgentPB.ObserveResponse) {
        seen.clientTrustDigests = trustDigests(.client)
        seen.peerTrustDigests = trustDigests(.peer)
        if let spareIssuerFailure, inventoryOfSpareWithIssuer() != nil {
            (seen.renewal, seen.isRenewalFailing) = ("failed: \(spareIssuerFailure)", true)
        }
        guard let inventory = memberInventory() else { return }
        let leaves = leaves(inventory)
        if leaves.isEmpty { return }
        let failure = leaves.compactMap(\.refusal).first ?? self.failure?.reason
        seen.renewal = failure.map { "failed: \($0)" } ?? renewalSchedule(leaves)
        seen.isRenewalFailing = failure != nil
    }

    /// Describes when the certificates will be renewed.
    private func renewalSchedule(_ leaves: [MemberCertificateState]) -> String {
        if leaves.allSatisfy({ $0.directory != nil }) { return "external" }
        guard leaves.allSatisfy({ $0.renewsItself || $0.directory != nil }) else {
            return "manual: \(Remedy.renewCertificates(host: machine.name))"
        }
        let next = leaves.filter { $0.directory == nil }.map(\.begins).min() ?? machine.now
        return next > machine.now ? "automatically in \(CertificateExpiry.span(next - machine.now))" : "automatically, now"
    }

    private func trustDigests(_ role: CARole) -> [String] {
        let path = "\(machine.paths.tls)/\(role.bundle)"
        let trusted = machine.fileErrors.reporting(else: []) { try machine.disk.exists(path) ? machine.parsedFiles.certificates(path) : [] }
        return trusted.map { Hexadecimal.encode($0.fingerprint) }
    }

    /// The certificates to replace now. Empty if none is due, or if an attempt has failed a moment ago.
    package func dueKinds() -> [CertificateKind] {
        guard let inventory = memberInventory(), let record = machine.knownRecord else { return [] }
        let (leaves, rules) = (leaves(inventory), RenewalRules(inventory, machine.name))
        #if PLANTED_DEFECTS
            if PlantedDefect.noRenewal.isPlanted { return [] }
        #endif
        let own = leaves.filter(\.renewsItself)
        let due = own.filter { $0.problem != nil || machine.now >= $0.begins }
        // An operation that takes the certificates over must not be undone behind its back.
        let takenOver = CARole.takenOver(by: record.target.inventory, from: record)
        let arrived = leaves.filter { $0.hasExternalUpdate && !takenOver.contains($0.kind.ca) }
        if due.isEmpty && arrived.isEmpty { failure = nil }
        let pause = due.contains { $0.problem != nil } ? 20 : max(20, min(300, rules.lifetime / 50))
        // The clock may have been set back since the failure.
        if let failure, abs(machine.now - failure.time) < pause { return [] }
        let isBusy = record.openOperation != nil || !record.pauseReason.isEmpty
        func mayBegin(_ leaf: MemberCertificateState) -> Bool { rules.mayBegin(leaf.age, isBusy: isBusy) }
        // Certificates from the same source are renewed together.
        func source(_ leaf: MemberCertificateState) -> CARole? { leaf.isRequested ? leaf.kind.ca : nil }
        let sources = (due + arrived.filter(\.isRequested)).filter(mayBegin).map(source)
        return (own.filter { sources.contains(source($0)) } + arrived.filter { !$0.isRequested && mayBegin($0) }).map(\.kind)
    }

    /// Replaces the certificates that are due, and returns nil if there are none. The caller must verify the ports and call `endRenewal`.
    /// A certificate that has an issuer is replaced only if it is in `obtained`.
    package func renewIfDue(obtained: [CertificateKind: ExternalCertificate] = [:]) throws(AgentError) -> PendingRenewal? {
        guard let inventory = memberInventory() else { return nil }
        let kinds = dueKinds().filter { obtained[$0] != nil || !hasIssuer($0, inventory) }
        guard !kinds.isEmpty else { return nil }
        try recordRenewal(.intent, kinds.map(\.rawValue).joined(separator: ", "))
        let serials = try prepare(kinds, inventory, obtained: obtained, mustBeFresh: true)
        let old = try machine.perform { try machine.disk.linkTarget(machine.paths.tls) }
        let pending = PendingRenewal(old: old, new: generations.newGenerationName(serials.values.min() ?? ""), serials: serials)
        try machine.write(Array(pending.json.text().utf8), to: machine.paths.pendingRenewalFile, mode: 0o600)
        try generations.activate(pending.new, from: machine.paths.renewedTLS)
        machine.crashPoint("renewal/switched")
        return pending
    }

    /// Whether an operation has no reason to replace the certificates.
    package func areCurrent(_ inventory: Inventory) -> Bool {
        leaves(inventory).allSatisfy { leaf in
            guard leaf.problem == nil else { return false }
            guard leaf.directory == nil else { return !leaf.hasExternalUpdate }
            if leaf.isRequested { return leaf.age == .fresh && !leaf.hasExternalUpdate }
            return leaf.age == .fresh && intermediates.isInstalled(leaf.issuer, leaf.kind.ca)
        }
    }

    /// Replaces all certificates for an operation, whose coordinator verifies the ports. Returns the first serial number.
    package func replaceAll(_ inventory: Inventory, obtained: [CertificateKind: ExternalCertificate]) throws(AgentError) -> String {
        let kinds = CertificateKind.inUse(inventory)
        let serials = try prepare(kinds, inventory, obtained: obtained, mustBeFresh: false)
        let serial = kinds.first.flatMap { serials[$0.rawValue] } ?? ""
        try activate(machine.paths.renewedTLS, serial: serial)
        return serial
    }

    /// Switches to a complete directory of certificates.
    package func activate(_ directory: String, serial: String) throws(AgentError) {
        try generations.shareWithServer(directory)
        try generations.activate(generations.newGenerationName(serial), from: directory)
        try generations.linkClientFiles()
        failure = nil
        generations.removeOld()
    }

    /// Fills `renewedTLS` with new certificates of these kinds and copies of the others, and returns the new serial numbers by kind.
    /// `mustBeFresh` rejects a certificate that is already due, which would otherwise be renewed in a loop.
    private func prepare(
        _ kinds: [CertificateKind], _ inventory: Inventory, obtained: [CertificateKind: ExternalCertificate], mustBeFresh: Bool
    ) throws(AgentError) -> [String: String] {
        let (me, current, next) = (try machine.entry(in: inventory), machine.paths.tls, machine.paths.renewedTLS)
        try machine.makeConfigurationDirectory()
        try generations.remove(next)
        try machine.perform { try machine.disk.makeDirectories(next, mode: 0o750) }
        try importExternal(kinds.filter { obtained[$0] == nil }, inventory, into: next)
        try machine.perform { for kind in kinds { try obtained[kind]?.write(kind, to: next, on: machine.disk) } }
        var serials: [String: String] = [:]
        for kind in CertificateKind.inUse(inventory) {
            let (name, bundle) = (kind.rawValue, kind.ca.bundle)
            let isIssued = kinds.contains(kind) && ExternalCertificate.directory(kind, inventory) == nil
            if isIssued { try intermediates.issue(kind, inventory, into: next) }
            try machine.perform {
                for file in [bundle, name + ".crt", name + ".key"] where try !machine.disk.exists("\(next)/\(file)") {
                    try machine.disk.write(
                        machine.disk.read("\(current)/\(file)"), to: "\(next)/\(file)", mode: file.hasSuffix(".key") ? 0o600 : 0o644)
                }
                guard kinds.contains(kind) else { return }
                let (chain, key) = (try machine.pki.certificates("\(next)/\(name).crt"), try machine.pki.key("\(next)/\(name).key"))
                var problem = kind.problem(
                    chain, key, trusted: try machine.pki.certificates("\(next)/\(bundle)"), me, inventory, now: machine.now)
                let age = RenewalRules(inventory, me.name).age(chain[0].notBefore, chain[0].notAfter, now: machine.now)
                if isIssued && mustBeFresh && age != .fresh { problem = problem ?? "would be due at once, because its CA expires" }
                if obtained[kind] != nil && mustBeFresh && age != .fresh { problem = problem ?? "would be due at once" }
                if let problem { throw PKIError.library(what: "the new certificate \(name)", reason: problem) }
                serials[name] = Hexadecimal.encode(chain[0].serial)
            }
        }
        try generations.shareWithServer(next)
        return serials
    }

    /// A switch that has not been verified yet.
    package func pendingRenewal() -> PendingRenewal? {
        let path = machine.paths.pendingRenewalFile
        return machine.fileErrors.reporting(else: nil) {
            guard let bytes = try machine.disk.readIfExists(path) else { return nil }
            guard let json = try? JSONValue(parsing: bytes), let proof = PendingRenewal(json),
                try machine.disk.linkTarget(machine.paths.tls) == proof.new
            else {
                // The switch did not happen, or a later one has replaced it.
                try machine.disk.remove(path)
                return nil
            }
            return proof
        }
    }

    /// `failure` is nil when the ports present the new certificates.
    package func endRenewal(_ proof: PendingRenewal, _ evidence: String, failure: String?) throws(AgentError) {
        let link = machine.paths.tls
        if let failure {
            let isBack = !proof.old.isEmpty && machine.linkTarget(link) == proof.new
            if isBack { try machine.pointLink(link, to: proof.old) }
            machine.fileErrors.reporting { try machine.disk.remove(machine.paths.pendingRenewalFile) }
            throw AgentError(
                .refused, failure + (isBack ? "; the previous certificates were restored" : ""))
        }
        machine.fileErrors.reporting { try machine.disk.remove(machine.paths.pendingRenewalFile) }
        self.failure = nil
        try recordRenewal(.done, evidence)
        machine.emit(.certificatesRenewed(evidence))
        generations.removeOld()
    }

    package func renewalFailed(_ reason: String) {
        defer { failure = (reason, machine.now) }
        guard failure?.reason != reason else { return }
        machine.fileErrors.reporting { try recordRenewal(.failed, reason) }
        machine.emit(.certificatesNotRenewed(reason))
    }

    private func recordRenewal(
        _ phase: StepRecord.Phase, _ evidence: String
    ) throws(AgentError) {
        try log.record(
            .init(
                operation: "renewal", epoch: machine.knownRecord?.ballot.epoch ?? 0, step: "renewal", phase: phase,
                evidence: evidence))
    }

    func states(_ inventory: Inventory?) -> [AgentPB.CertificateState] {
        guard let inventory, machine.disk.mayExist(machine.paths.tls) else { return [] }
        return leaves(inventory).map { leaf in
            var state = AgentPB.CertificateState(leaf.kind.rawValue, leaf.certificate, problem: leaf.problem)
            (state.due, state.isExternal) = (leaf.due, leaf.directory != nil)
            if leaf.kind == .server, state.isExternal, let certificate = leaf.certificate {
                state.otherNames = CertificateKind.otherNames(in: certificate, inventory)
            }
            state.hasOutdatedConstraints = leaf.kind == .server && leaf.isIssuedHere && leaf.issuer?.constrainsAddresses == true
            return state
        }
    }
}

extension AgentPaths {
    /// The path is fixed, so that no inventory can select what the agent runs.
    package func issuerFile(_ role: CARole) -> String { "\(root)/etc/covey/\(role.rawValue)-issuer.json" }
}

extension CertificateKind {
    /// The kinds that are issued outside Covey.
    package static func external(_ inventory: Inventory) -> [CertificateKind] {
        allCases.filter { ExternalCertificate.directory($0, inventory) != nil }
    }
}
