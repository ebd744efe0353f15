// The cluster record: everything that has been decided about a cluster (ADR 30). Each record is signed, names the digest of its parent,
// and takes effect when a majority of the voters' hosts have accepted it. Anything else that a host reports is only an observation.

import AgentProtocol
import Digest
import Inventory
import JSON
import Primitives
import Protobuf

package struct ClusterRecord: Sendable, Equatable {
    /// The largest request that an agent accepts from another one.
    package static let agentRequestBytesMax = 1 << 20

    package var uid: String
    /// Identifies the chain. A cluster has a second one only if it was restored after all copies of its record were lost.
    package var origin: UInt64 = 0
    package var sequence: UInt64 = 0
    /// The SHA-256 of the previous record; empty for the first.
    package var parent: [UInt8] = []
    /// The ballot of the coordinator that wrote the record.
    package var ballot = AgentPB.Ballot()
    /// The inventory in effect.
    package var inventory: InventoryDocument
    /// A command of release 0.1 set the inventory's generation, so the user may edit the file without raising it.
    package var isGenerationAutomatic = false
    package var deviations = AgentPB.InventoryDeviations()
    /// The last inventory files that operators have applied, the oldest first.
    package var appliedFiles: [AgentPB.InventoryFingerprint] = []
    /// What members run, and what a rollback returns to. They are nil until an operator's operation has seen the members run one.
    package var release: ArtifactManifest?
    package var previousRelease: ArtifactManifest?
    /// The names of the last releases that members have been given. The hosts may still have the package of one that was given up.
    package var triedReleases: [String] = []
    /// What the inventory said about the release when it was recorded.
    package var releaseSettings = ""
    /// The current timeline and its members; nil before the bootstrap and after decommissioning.
    package var membership: Ledger?
    /// A host stops a server that belongs to one of these timelines.
    package var endedTimelines: [AgentPB.Timeline] = []
    /// A revision that the cluster has reached, in any timeline. A recovery starts far above it, even if no data that recent is left.
    package var revisionFloor: Int64 = 0
    /// The IDs of the members that were removed from the current timeline. A host stops a server that has one of them.
    package var removedMembers: [UInt64] = []
    /// The certificates that were issued to hosts and operators, so that any operator can revoke them.
    package var issued: [AgentPB.IssuedCertificate] = []
    package var revoked: [AgentPB.IssuedCertificate] = []
    package var agents = AgentAllowlist()
    /// The members' CAs that took part in a rotation, oldest first. Of each role, only the last one may issue certificates.
    /// It also has the earlier agent CAs that still verify backups, under a name that is not a role.
    package var caHistory: [AgentPB.CertificateFile] = []
    /// The fingerprints of the CAs, of any role, that a rotation has removed from the hosts' bundles.
    package var distrustedCAs: [String] = []
    /// The CAs with their keys, encrypted as `SharedCAs` describes; empty until the first rotation.
    package var sharedCAs: [UInt8] = []
    /// The backup keys that could decrypt CAs which were then rotated for a compromise. They get no later ones.
    package var exposedRecipients: [String] = []
    /// Besides the inventory's backup keys, which need no entry until they are exposed or retired.
    package var keysWithCAs: [AgentPB.KeyWithCAs] = []
    /// An entry ends when its CA is distrusted.
    package var exposedCAs: [AgentPB.ExposedCA] = []
    /// The same for full operators who have not left, but whom a rotation of the agent CA has shut out.
    package var formerHolders: [AgentPB.ExposedCA] = []
    package var connectorTrust: [AgentPB.SignedConnectorTrust] = []
    /// When the cross-certificates of the former client CAs end, in seconds since 1970.
    package var formerClientCAEnds: [Int64] = []
    /// The names of hosts that are no longer trusted.
    package var evicted: [String] = []
    /// Why operations are refused; empty if they are allowed.
    package var pauseReason = ""
    package var hasRecoveryKit = false
    /// The hosts that an automatic replacement has chosen, until they are voters.
    package var joining: [String] = []
    /// When the last automatic replacement was decided, in seconds since 1970; 0 if there was none.
    package var lastReplacement: Int64 = 0
    /// The hosts whose members an operator has stopped, and which are therefore not replaced.
    package var drained: [String] = []
    /// Rises with each change that ends an access whose connections or watches etcd would keep (ADR 57).
    package var accessReductions: UInt64 = 0
    /// The current or the last operation. Its `inventory` is in `target`.
    package var operation: AgentPB.Operation?
    /// The inventory that the open operation puts into effect; otherwise the one in effect.
    package var target: InventoryDocument

    package init(uid: String, inventory: InventoryDocument) {
        (self.uid, self.inventory, target) = (uid, inventory, inventory)
    }

    package var openOperation: AgentPB.Operation? { operation?.state == "open" ? operation : nil }

    /// The membership, once the bootstrap has been verified.
    package var activeMembership: Ledger? { membership?.state == .active ? membership : nil }

    /// The hosts of which a majority must accept a record.
    package var acceptors: [String] {
        if let forced = openOperation?.acceptors, !forced.isEmpty { return forced }
        if let activeMembership { return activeMembership.voters.map(\.name) }
        return membership?.members.map(\.name) ?? target.inventory.voters.map(\.name)
    }

    /// Every host that belongs to the cluster, including members that no inventory lists.
    package var hosts: [Inventory.Host] {
        var all = target.inventory.hosts
        for host in inventory.inventory.hosts + memberHosts where !all.contains(where: { $0.name == host.name }) { all.append(host) }
        return all.filter { !evicted.contains($0.name) }
    }

    /// The members' hosts, at the addresses of their peer URLs.
    package var memberHosts: [Inventory.Host] {
        (membership?.members ?? []).map { member in
            var host = member.host(clientPort: target.inventory.hosts.first?.clientPort ?? 2379)
            host.instance = target.inventory.instance
            let listed = (target.inventory.hosts + inventory.inventory.hosts).first {
                $0.name == member.name && $0.peerURL == member.peerURL
            }
            if let listed {
                host.address = listed.address
                host.separatePeerAddress = listed.separatePeerAddress
            }
            return host
        }
    }

    /// Hosts report the revision, so it is limited to a value that cannot keep a later recovery from bumping it.
    package mutating func raiseRevisionFloor(to revision: Int64) { revisionFloor = max(revisionFloor, revision.bounded) }

    /// The hosts that the last operation distrusted, and that have been neither evicted nor added again.
    package var distrustedByLastRecovery: [String] {
        (operation?.options?.distrusted ?? []).filter { !evicted.contains($0) && membership?.member(named: $0) == nil }
    }

    package func allows(_ loss: Loss) -> Bool {
        guard case .replace? = openOperation?.maintenance else { return openOperation?.losses.contains(loss.key) == true }
        switch loss {
        case .removeMember(_, let id): return membership?.members.first { $0.memberID == id }?.isLeaving ?? true
        case .quarantine(let host): return joining.contains(host)
        default: return false
        }
    }

    /// The version of the hosts' inventory file whose application an operator has aborted. Maintenance operations pass it on.
    package var abortedFileVersion: String { operation.map { $0.isAborted || $0.maintenance != nil ? $0.plan : "" } ?? "" }

    package func hasEnded(_ token: String) -> Bool { endedTimelines.contains { $0.token == token } }

    /// Ends a timeline. If it is the current one, the cluster has no members afterwards.
    package mutating func end(_ timeline: AgentPB.Timeline) {
        if !hasEnded(timeline.token) { endedTimelines.append(timeline) }
        if membership?.token == timeline.token { (membership, removedMembers, joining, drained) = (nil, [], [], []) }
    }

    package var revokedFromApplications: [AgentPB.IssuedCertificate] { revoked.filter { $0.application != nil } }

    /// Moves certificates to the revocation list, and forgets those that expired long ago, allowing for a wrong clock.
    /// CA keys do not expire, so their holders are never forgotten.
    /// `endsAccess`: their holders must also lose the connections that they have, unlike those of superseded certificates.
    package mutating func revoke(_ certificates: [AgentPB.IssuedCertificate], now: Int64, endsAccess: Bool = false) {
        for var certificate in certificates where !revoked.contains(where: { $0.serial == certificate.serial }) {
            if endsAccess, certificate.ca == CAKind.client.rawValue { accessReductions &+= 1 }
            certificate.revoked = now
            certificate.der = []
            revoked.append(certificate)
        }
        let serials = Set(revoked.map(\.serial))
        let horizon = now - 365 * 86_400
        // A connection outlasts its certificate, and only the revocation of that one ends it. One with a password ends with its user.
        let hasUsers = inventory.inventory.enablesAuthentication
        let recent = credentials.filter { $0.notAfter >= horizon && ($0.passwordHash.isEmpty || !hasUsers) }
        let active = Set(recent.map { [$0.owner, $0.connector] })
        issued.removeAll {
            serials.contains($0.serial) || $0.notAfter < horizon && !$0.hasCaKeys && !active.contains([$0.owner, $0.connector])
        }
        let holders = Set((exposedCAs + formerHolders).map(\.holder))
        revoked.removeAll {
            let end = $0.application == nil ? $0.notAfter : max($0.notAfter, $0.revoked)
            return end < horizon && !$0.hasCaKeys && $0.operatorName.map(holders.contains) != true
        }
    }

    /// Takes over who is trusted, and which files are outdated, from a newer record that only a backup target has kept.
    package mutating func inheritTrust(from stored: ClusterRecord, now: Int64) {
        // An operator's index lacks the details of credentials.
        for credential in stored.credentials { issued.add(credential: credential) }
        connectorTrust = stored.connectorTrust
        formerClientCAEnds = stored.formerClientCAEnds
        let known = Set(issued.map(\.serial))
        issued += stored.issued.filter { !known.contains($0.serial) }
        evicted += stored.evicted.filter { !evicted.contains($0) }
        revoke(stored.revoked + issued.filter { evicted.contains($0.owner) }, now: now)
        exposedRecipients = Set(exposedRecipients + stored.exposedRecipients).sorted()
        agents.inheritSigners(from: stored.agents)
        exposedCAs = stored.exposedCAs
        formerHolders = stored.formerHolders
        sharedCAs = stored.sharedCAs
        appliedFiles = stored.appliedFiles
        keysWithCAs = stored.keysWithCAs
        distrustedCAs += stored.distrustedCAs.filter { !distrustedCAs.contains($0) }
        caHistory = caHistory.filter { CARole(rawValue: $0.name) == nil } + stored.caHistory.filter { CARole(rawValue: $0.name) != nil }
    }

    /// What would let a machine reach the members although neither `inventory` nor the membership lists its name and address. An agent's
    /// own certificate is not among them, because a host that returns needs it to learn that its member was removed.
    package func certificatesOfHosts(absentFrom inventory: Inventory) -> [AgentPB.IssuedCertificate] {
        #if PLANTED_DEFECTS
            if PlantedDefect.discardedHostsKeepTrust.isPlanted { return [] }
        #endif
        let listed = inventory.hosts + memberHosts
        return issued.filter { $0.isOfMember && !listed.contains(where: $0.wasIssued) }
    }

    package var hasOperatorsWithoutCAs: Bool {
        issued.contains { $0.ca == CAKind.agent.rawValue && $0.operatorName != nil && !$0.isOfFullOperator }
    }

    /// False for a named operator whose grant this record does not know. The unnamed one has the agent CA's key.
    package func lists(_ principal: Principal) -> Bool {
        #if PLANTED_DEFECTS
            if PlantedDefect.unlistedOperators.isPlanted { return true }
        #endif
        guard case .operator(let name) = principal, !name.isEmpty, ballot.coordinator != principal.description else { return true }
        return issued.contains { $0.operatorName == name }
    }

    /// Records that the CA `new` issues certificates in place of `old`. Both are in PEM form.
    package mutating func replaceCA(_ role: String, _ old: [UInt8], with new: [UInt8]) {
        let entries = [old, new].map { AgentPB.CertificateFile(name: role, pem: $0) }
        caHistory = caHistory.filter { !entries.contains($0) } + entries
    }

    package mutating func addKeysWithCAs(_ keys: [String], ofKit: Bool) {
        let managed = CARole.issuedByCovey(inventory.inventory).filter { $0.settings(inventory.inventory).files == nil }
        let roles = [CAKind.agent.rawValue] + managed.map(\.rawValue)
        keysWithCAs = keysWithCAs.filter { !keys.contains($0.key) } + keys.map { .init(key: $0, roles: roles, isOfKit: ofKit) }
    }

    /// After a compromise. The keys of backups and kits that are in use are spared if they are known to be safe.
    package mutating func cutOffKeys(sparingCurrent: Bool) {
        let current = caRecipients(of: inventory.inventory)
        if sparingCurrent { keysWithCAs.removeAll { current.contains($0.key) } } else { addKeysWithCAs(current, ofKit: false) }
        for index in keysWithCAs.indices { keysWithCAs[index].isCutOff = true }
        exposedRecipients = Set(exposedRecipients + keysWithCAs.filter { !$0.isOfKit || !sparingCurrent }.map { $0.key.lowercased() })
            .sorted()
    }

    /// Ends a rotation.
    package mutating func distrust(_ fingerprints: Set<String>, of role: CAKind) {
        distrustedCAs += fingerprints.subtracting(distrustedCAs).sorted()
        exposedCAs.removeAll { fingerprints.contains($0.fingerprint) }
        formerHolders.removeAll { fingerprints.contains($0.fingerprint) }
        for index in keysWithCAs.indices where keysWithCAs[index].isCutOff { keysWithCAs[index].roles.removeAll { $0 == role.rawValue } }
        keysWithCAs.removeAll(where: \.roles.isEmpty)
    }

    /// The keys to which kits and backups may encrypt the CAs.
    package func caRecipients(of inventory: Inventory) -> [String] {
        (inventory.backup?.caRecipients ?? []).filter { !exposedRecipients.contains($0.lowercased()) }
    }

    /// Changes with each CA rotation, and with the recipients to which backups encrypt the CA keys.
    package var caVersion: String {
        "\(caHistory.count).\(distrustedCAs.count) " + (inventory.inventory.backup?.caRecipients ?? []).sorted().joined(separator: " ")
    }

    /// The CA that issues certificates now, if `ca` has been replaced.
    package func successor(of ca: [UInt8], _ role: String) -> [UInt8]? {
        let history = caHistory.filter { $0.name == role }.map(\.pem)
        return history.dropLast().contains(ca) ? history.last : nil
    }

    // MARK: Whose data

    package enum DataOwner: Sendable, Equatable {
        /// The data is that of the host's member in the current timeline.
        case currentMember
        /// The record says that the data's timeline has ended, or that its member was removed.
        case formerMember
        case unknown
    }

    /// Judges by the IDs in the write-ahead log if it is readable, and otherwise by the timeline for which the server was started.
    package func owner(of data: AgentPB.MemberData, on host: String) -> DataOwner {
        let member = membership?.member(named: host)
        let retired = endedTimelines.filter { !$0.mayReturn }
        guard data.memberId != 0 else {
            if retired.contains(where: { $0.token == data.token }) { return .formerMember }
            guard let membership, membership.token == data.token else { return .unknown }
            return member == nil ? .formerMember : .currentMember
        }
        if let membership, membership.timeline.clusterId == data.clusterId {
            if member?.memberID == data.memberId { return .currentMember }
            return removedMembers.contains(data.memberId) ? .formerMember : .unknown
        }
        if retired.contains(where: { $0.clusterId == data.clusterId || $0.clusterId == 0 && $0.token == data.token }) {
            return .formerMember
        }
        // The IDs of a new cluster are not known until its bootstrap has been verified.
        return membership?.state == .pending && membership?.token == data.token && member != nil ? .currentMember : .unknown
    }

    // MARK: Order

    package enum Order: Sendable {
        case older, same, newer
        /// Two recoveries started different timelines, and neither knew of the other.
        case forked
    }

    /// Within a chain, ballots decide, so the record of a coordinator that has lost the lock never wins.
    package func order(relativeTo other: ClusterRecord) -> Order {
        let (own, theirs) = (activeMembership?.token, other.activeMembership?.token)
        let (endsOther, isEnded) = (theirs.map(hasEnded) ?? false, own.map(other.hasEnded) ?? false)
        let areUnrelated = own != theirs && own != nil && theirs != nil && !endsOther && !isEnded
        if origin != other.origin {
            if endsOther != isEnded { return endsOther ? .newer : .older }
            if (own == nil) != (theirs == nil) { return own == nil ? .older : .newer }
        }
        if areUnrelated, origin != other.origin || min(ballot.era, other.ballot.era) > 0 { return .forked }
        if ballot != other.ballot { return ballot > other.ballot ? .newer : .older }
        return sequence == other.sequence ? .same : sequence > other.sequence ? .newer : .older
    }

    /// Whether this is another chain, which was restored onto none of the hosts of the running cluster `original`.
    package func isRestoredElsewhere(than original: ClusterRecord) -> Bool {
        #if PLANTED_DEFECTS
            if PlantedDefect.copyEndsOriginal.isPlanted { return false }
        #endif
        guard origin != original.origin, original.activeMembership != nil else { return false }
        return Set(inventory.inventory.voters.map(\.address)).isDisjoint(with: original.hosts.map(\.address))
    }

    // MARK: Encoding

    package var payload: [UInt8] {
        var operation = operation
        operation?.inventory = target == inventory ? "" : target.text
        return AgentPB.Record(
            uid: uid, sequence: sequence, parent: parent, ballot: ballot, inventory: inventory.text,
            isGenerationAutomatic: isGenerationAutomatic, membership: membership?.json.text() ?? "", endedTimelines: endedTimelines,
            removedMembers: removedMembers, issued: issued, revoked: revoked, evicted: evicted, pauseReason: pauseReason,
            hasRecoveryKit: hasRecoveryKit, operation: operation, origin: origin, revisionFloor: revisionFloor,
            caHistory: caHistory, distrusted: distrustedCAs, joining: joining, lastReplacement: lastReplacement, drained: drained,
            deviations: deviations == .init() ? nil : deviations, appliedFiles: appliedFiles, release: release?.bytes ?? [],
            previousRelease: previousRelease?.bytes ?? [], releaseSettings: releaseSettings, sharedCas: sharedCAs,
            exposedRecipients: exposedRecipients, exposedCas: exposedCAs, keysWithCas: keysWithCAs, agents: agents.entries,
            triedReleases: triedReleases, formerAgents: agents.former, agentsUnknownUntil: agents.unknownUntil,
            formerHolders: formerHolders,
            connectorTrust: connectorTrust, formerClientCaEnds: formerClientCAEnds.map { UInt64(clamping: $0) },
            accessReductions: accessReductions
        ).encoded()
    }

    package init(payload: [UInt8]) throws(RecordError) {
        do {
            let wire = try AgentPB.Record(decoding: payload)
            self.init(uid: wire.uid, inventory: try InventoryDocument(parsing: wire.inventory))
            (origin, sequence, parent, ballot) = (wire.origin, wire.sequence, wire.parent, wire.ballot ?? AgentPB.Ballot())
            (isGenerationAutomatic, endedTimelines, removedMembers) = (wire.isGenerationAutomatic, wire.endedTimelines, wire.removedMembers)
            (issued, revoked, evicted, revisionFloor) = (wire.issued, wire.revoked, wire.evicted, wire.revisionFloor)
            (pauseReason, hasRecoveryKit, operation) = (wire.pauseReason, wire.hasRecoveryKit, wire.operation)
            (caHistory, distrustedCAs) = (wire.caHistory, wire.distrusted)
            (joining, lastReplacement, drained) = (wire.joining, wire.lastReplacement, wire.drained)
            deviations = wire.deviations ?? .init()
            appliedFiles = wire.appliedFiles
            accessReductions = wire.accessReductions
            release = ArtifactManifest(wire.release)
            previousRelease = ArtifactManifest(wire.previousRelease)
            triedReleases = wire.triedReleases
            releaseSettings = wire.releaseSettings
            sharedCAs = wire.sharedCas
            exposedRecipients = wire.exposedRecipients
            exposedCAs = wire.exposedCas
            formerHolders = wire.formerHolders
            connectorTrust = wire.connectorTrust
            formerClientCAEnds = wire.formerClientCaEnds.map { Int64(clamping: $0) }
            keysWithCAs = wire.keysWithCas
            agents = AgentAllowlist(wire.agents, former: wire.formerAgents, unknownUntil: wire.agentsUnknownUntil)
            if let text = operation?.inventory, !text.isEmpty { target = try InventoryDocument(parsing: text) }
            operation?.inventory = ""
            membership = Ledger(text: wire.membership)
            if membership == nil && !wire.membership.isEmpty { throw RecordError("its membership is invalid") }
        } catch {
            throw RecordError("the record cannot be decoded: \(error)")
        }
    }

    /// The bytes that are signed.
    package static func message(_ payload: [UInt8]) -> [UInt8] { Array("covey record\0".utf8) + payload }

    package static func digest(_ payload: [UInt8]) -> [UInt8] { SHA256Digest.hash(payload) }
}

extension AgentPB.IssuedCertificate {
    /// Other owners are named with their kind, such as "operator alice".
    package var belongsToHost: Bool { !owner.contains(" ") }
    package var isOfAgent: Bool { belongsToHost && ca == CAKind.agent.rawValue }
    /// A member's own certificate, or its host's intermediate CA.
    package var isOfMember: Bool { belongsToHost && CARole(rawValue: ca) != nil }

    /// A host may move by a copy of its disk, so what it got at another address belongs to another machine.
    package func wasIssued(to host: Inventory.Host) -> Bool { owner == host.name && (address.isEmpty || address == host.address) }

    /// The owner, with the address if the inventory has another machine of that name.
    package func holder(in inventory: Inventory) -> String {
        inventory.hosts.contains { $0.name == owner && !wasIssued(to: $0) } ? "\(owner) at \(address)" : owner
    }

    package static let operatorPrefix = "operator "
    package var operatorName: String? { owner.hasPrefix(Self.operatorPrefix) ? String(owner.dropFirst(Self.operatorPrefix.count)) : nil }
    /// Release 0.1 did not mark the first operator's certificates.
    package var isOfFullOperator: Bool { hasCaKeys || operatorName == "root" }
}

extension [AgentPB.IssuedCertificate] {
    /// Release 0.1 recorded no addresses.
    package mutating func addMissingAddresses(from inventory: Inventory) {
        for index in indices where self[index].isOfMember && self[index].address.isEmpty {
            self[index].address = inventory.hosts.first(where: self[index].wasIssued)?.address ?? ""
        }
    }
}
