// Verifies records and ballots. A record is valid if an operator signed it, or if a majority of the hosts did and it differs from the last
// operator-signed record only as `UnattendedPolicy` allows. Decisions take a `VerifiedRecord`, so no unverified one can reach them.

import AgentProtocol

@dynamicMemberLookup
package final class VerifiedRecord: Sendable, Equatable {
    package let content: ClusterRecord
    package let signed: AgentPB.SignedRecord
    package let digest: [UInt8]

    /// An agent that replaces a member sends up to four versions of the record in one request: its own, the operator's, and two handovers.
    package var isTooLargeForAgents: Bool { 4 * signed.payload.count > ClusterRecord.agentRequestBytesMax }

    fileprivate init(_ content: ClusterRecord, _ signed: AgentPB.SignedRecord) {
        (self.content, self.signed, digest) = (content, signed, ClusterRecord.digest(signed.payload))
    }

    /// For a record that this machine verified before it stored it. It stays valid when the signer's CA is rotated.
    package convenience init(stored signed: AgentPB.SignedRecord) throws(RecordError) {
        self.init(try ClusterRecord(payload: signed.payload), signed)
    }

    /// Signs a record as an operator.
    package convenience init(signing content: ClusterRecord, with scheme: any SignatureScheme) throws(RecordError) {
        guard scheme.principal.isOperator else { throw RecordError("\(scheme.principal) cannot sign a record alone") }
        let payload = content.payload
        self.init(content, AgentPB.SignedRecord(payload: payload, signatures: [try scheme.sign(ClusterRecord.message(payload))]))
    }

    package subscript<Value>(dynamicMember path: KeyPath<ClusterRecord, Value>) -> Value { content[keyPath: path] }

    package static func == (a: VerifiedRecord, b: VerifiedRecord) -> Bool { a === b || a.digest == b.digest }

    /// The last record that an operator has signed: this one, or its basis.
    fileprivate var operatorsDecision: (payload: [UInt8], signature: AgentPB.Signature?) {
        signed.basis.isEmpty ? (signed.payload, signed.signatures.first) : (signed.basis, signed.basisSignature)
    }

    /// Assembles a child that hosts have signed. `RecordVerifier` drops the handovers that it does not need.
    package func child(_ payload: [UInt8], endorsedBy signatures: [AgentPB.Signature]) -> AgentPB.SignedRecord {
        let isBasis = signed.basis.isEmpty
        return AgentPB.SignedRecord(
            payload: payload, signatures: signatures, basis: operatorsDecision.payload, basisSignature: operatorsDecision.signature,
            handovers: isBasis ? [] : signed.handovers + [.init(payload: signed.payload, signatures: signed.signatures)])
    }
}

package struct RecordVerifier: Sendable {
    private let uid: String
    private let scheme: any SignatureScheme
    /// The newest record that the reader has verified. Its revocations apply.
    private let known: VerifiedRecord?

    package init(uid: String, scheme: any SignatureScheme, known: VerifiedRecord?) {
        (self.uid, self.scheme, self.known) = (uid, scheme, known)
    }

    package func verify(_ signed: AgentPB.SignedRecord) throws(RecordError) -> VerifiedRecord {
        if let known, known.signed.payload == signed.payload { return known }
        let signatures = try signers(of: signed.payload, signed.signatures)
        #if PLANTED_DEFECTS
            if PlantedDefect.unsignedRecords.isPlanted { return VerifiedRecord(try decode(signed.payload), signed) }
        #endif
        // Nothing is decoded before a signature has been checked.
        if signed.basis.isEmpty {
            guard signed.signatures.count == 1, signatures.first?.principal.isOperator == true else {
                throw RecordError("the record is not signed by an operator of this cluster")
            }
            return VerifiedRecord(try decode(signed.payload), signed)
        }
        let basisSigner = signed.basisSignature.flatMap { signer($0, ClusterRecord.message(signed.basis)) }
        guard basisSigner?.principal.isOperator == true else {
            throw RecordError("the record is not based on one that an operator of this cluster signed")
        }
        let basis = try decode(signed.basis)
        let signers = Self.hosts(among: signatures, listedIn: basis)
        var shortened = signed
        shortened.handovers = try chain(from: basis, to: signers, signed.handovers)
        let record = try decode(signed.payload)
        try UnattendedPolicy.check(record, follows: basis)
        guard record.acceptors.isMajority(signers.contains) else {
            throw RecordError("the record is not signed by a majority of its own voters' hosts")
        }
        return VerifiedRecord(record, shortened)
    }

    /// The first handovers, up to the one whose voters' majority is among the signers.
    private func chain(from basis: ClusterRecord, to signers: Set<String>, _ handovers: [AgentPB.Handover]) throws(RecordError)
        -> [AgentPB.Handover]
    {
        var (previous, count) = (basis, 0)
        while !previous.acceptors.isMajority(signers.contains) {
            guard count < min(handovers.count, Self.handoversMax), case let next = handovers[count],
                case let endorsers = Self.hosts(among: try self.signers(of: next.payload, next.signatures), listedIn: basis),
                previous.acceptors.isMajority(endorsers.contains)
            else { throw RecordError("the record is not signed by a majority of the hosts") }
            (previous, count) = (try decode(next.payload), count + 1)
            try UnattendedPolicy.check(previous, follows: basis)
        }
        return Array(handovers.prefix(count))
    }

    private func signers(of payload: [UInt8], _ signatures: [AgentPB.Signature]) throws(RecordError) -> [Signer] {
        guard signatures.count <= Self.signaturesMax else { throw RecordError("the record has too many signatures") }
        let message = ClusterRecord.message(payload)
        return signatures.compactMap { signer($0, message) }
    }

    private static func hosts(among signers: [Signer], listedIn basis: ClusterRecord) -> Set<String> {
        Set(
            signers.compactMap { signer in
                guard case .agent(let host) = signer.principal, basis.agents.admits(host, serial: signer.serial) else { return nil }
                return host
            })
    }

    /// The ballot, if the coordinator that it names has signed it.
    package func verify(_ signed: AgentPB.SignedBallot?) -> (ballot: AgentPB.Ballot, coordinator: Principal)? {
        guard let ballot = signed?.ballot, let signature = signed?.signature,
            let signer = signer(signature, ballot.message(uid))?.principal,
            signer.description == ballot.coordinator
        else { return nil }
        return (ballot, signer)
    }

    private static let signaturesMax = 16
    private static let handoversMax = 64

    private func decode(_ payload: [UInt8]) throws(RecordError) -> ClusterRecord {
        let record = try ClusterRecord(payload: payload)
        guard record.uid == uid else { throw RecordError("the record belongs to cluster \(record.uid), not \(uid)") }
        return record
    }

    private func signer(_ signature: AgentPB.Signature, _ message: [UInt8]) -> Signer? {
        guard let signer = scheme.signer(of: signature, over: message) else { return nil }
        if case .agent(let host) = signer.principal, known?.evicted.contains(host) == true { return nil }
        return known?.revoked.contains { $0.serial == signer.serial } == true ? nil : signer
    }
}

// MARK: Former operators

extension RecordVerifier {
    /// Why a valid record may have been made with the key of a former operator; nil if it can be followed. `held` has the records that
    /// the hosts report.
    package func doubt(about record: VerifiedRecord, held: [String: VerifiedRecord]) -> String? {
        let (payload, signature) = record.operatorsDecision
        guard payload != known?.operatorsDecision.payload, let signature,
            let signer = scheme.signer(of: signature, over: ClusterRecord.message(payload))
        else { return nil }
        let holders = Set(held.filter { $0.value.operatorsDecision.payload == payload }.keys)
        #if PLANTED_DEFECTS
            if (signer.hasExpired ? PlantedDefect.expiredKeysDecide : .unseenRevocations).isPlanted { return nil }
        #endif

        let opponents = held.filter { !holders.contains($0.key) && $0.value.revoked.contains { $0.serial == signer.serial } }.keys.sorted()
        if !opponents.isEmpty, opponents.count >= holders.count {
            return "it is signed by \(signer.principal), who is revoked according to \(opponents.joined(separator: ", "))"
        }

        // The known voters may all have been replaced since.
        let isOnMostHosts = held.keys.isMajority(holders.contains) && (holders.count > 1 || known == nil)
        let isUnlisted = known?.content.lists(signer.principal) == false
        guard signer.hasExpired || isUnlisted, !isOnMostHosts, known?.acceptors.isMajority(holders.contains) != true else { return nil }
        let flaw = signer.hasExpired ? "expired" : "unlisted"
        return "it is signed with the \(flaw) certificate of \(signer.principal), and most hosts do not have it"
    }

    /// The content of a record from a backup target; nil if it is invalid, or may have been made with an expired key. Its signer need not
    /// be listed, because a rollback undoes grants too.
    func verifyPublished(_ signed: AgentPB.SignedRecord) -> ClusterRecord? {
        // The caller reports a record that is invalid.
        guard let record = try? verify(signed), case let (payload, signature?) = record.operatorsDecision,
            scheme.signer(of: signature, over: ClusterRecord.message(payload))?.hasExpired == false
        else { return nil }
        return record.content
    }

    /// Whether a record from a backup target may have been made with a former operator's key. An expired one counts only if
    /// `isKnownCurrent`: most voters' hosts have just confirmed the known record. Otherwise the target may have the only copy.
    package func mayBeOfFormerOperator(published record: VerifiedRecord, isKnownCurrent: Bool) -> Bool {
        guard record.operatorsDecision.payload != known?.operatorsDecision.payload else { return false }
        guard let signature = record.operatorsDecision.signature,
            let signer = signer(signature, ClusterRecord.message(record.operatorsDecision.payload))
        else { return true }
        return isKnownCurrent && signer.hasExpired
    }

    /// The operator behind a decision that is not the known one, if that operator's certificate has expired.
    package func expiredSigner(of record: VerifiedRecord) -> Principal? {
        guard case let (payload, signature?) = record.operatorsDecision, payload != known?.operatorsDecision.payload,
            let signer = scheme.signer(of: signature, over: ClusterRecord.message(payload)), signer.hasExpired
        else { return nil }
        return signer.principal
    }

    /// Whether the ballot's signer is no longer trusted, according to this machine's clock or to `record`.
    func isOfFormerOperator(_ signed: AgentPB.SignedBallot, _ record: VerifiedRecord?) -> Bool {
        guard let ballot = signed.ballot, let signature = signed.signature,
            let signer = scheme.signer(of: signature, over: ballot.message(uid))
        else { return true }
        return signer.hasExpired || record?.content.lists(signer.principal) == false
            || record?.revoked.contains { $0.serial == signer.serial } == true
    }
}

extension Collection {
    /// Whether more than half of the elements satisfy the predicate.
    package func isMajority(_ predicate: (Element) -> Bool) -> Bool { count(where: predicate) > count / 2 }
}
