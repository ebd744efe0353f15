// The inventory file is intent, and the record is state (ADR 50). Commands and agents change only the record, so a file is read through it.

import AgentProtocol
import Inventory

extension ClusterRecord {
    /// The inventory that the file stands for: with the roles, evictions and engine that have been changed without it.
    package func resolving(_ file: InventoryDocument) throws(InventoryDocument.Failure) -> InventoryDocument {
        guard deviations != .init() else { return file }
        #if PLANTED_DEFECTS
            if PlantedDefect.fileUndoesReplacement.isPlanted { return file }
        #endif
        let listed = Set(file.inventory.hosts.map(\.name))
        var resolved = try file.withoutAdoptedUnits(on: deviations.droppedUnits)
        if deviations.engine {
            resolved = try resolved.withEngine(inventory.inventory.engine.name).withoutAdoptedUnits(on: deviations.droppedUnits)
        }
        resolved = try resolved.withVoters(deviations.voters(of: file.inventory, current: inventory.inventory.voters.map(\.name)))
        for host in deviations.evicted where listed.contains(host) { resolved = try resolved.withoutHost(host) }
        return resolved
    }

    /// Whether the file resembles an earlier one more than the last one that was applied, as an old checkout does, even after an edit.
    package func isUndone(by file: Inventory, resolved: Inventory) -> Bool {
        guard activeMembership != nil, resolved.digest != inventory.inventory.digest, file.generation <= inventory.inventory.generation,
            let last = appliedFiles.last
        else { return false }
        #if PLANTED_DEFECTS
            if PlantedDefect.staleInventory.isPlanted { return false }
        #endif
        let (literal, effective) = (AgentPB.InventoryFingerprint(file), AgentPB.InventoryFingerprint(resolved))
        func distance(to other: AgentPB.InventoryFingerprint) -> Int { min(literal.distance(to: other), effective.distance(to: other)) }
        let current = min(distance(to: last), distance(to: .init(inventory.inventory)))
        if appliedFiles.dropLast().contains(where: { distance(to: $0) < current }) { return true }
        let addedKeys = Set(file.backup?.caRecipients ?? []).subtracting(inventory.inventory.backup?.caRecipients ?? [])
        if keysWithCAs.contains(where: { !$0.isOfKit && addedKeys.contains($0.key) }) { return true }
        // After a restore onto other hosts, an old file with the new addresses resembles the last one most.
        return settings(revertedBy: file).contains { $0.hasPrefix("spec.backup.") }
    }

    /// What putting the inventory into effect changes.
    package func changes(by target: Inventory) -> [String] {
        let holders = Set(certificatesOfHosts(absentFrom: target).map { $0.holder(in: target) })
        return inventory.inventory.edits(by: target) + holders.sorted().map { "revokes the certificates of \($0)" }
    }

    /// The settings that the file takes back to what an earlier one had.
    package func settings(revertedBy file: Inventory) -> [String] {
        let current = CanonicalInventory.settings(inventory.inventory.resolved)
        let wanted = CanonicalInventory.settings(file.resolved)
        let reverted = Set(current.keys).union(wanted.keys).filter { path in
            current[path] != wanted[path] && appliedFiles.contains { $0.has(wanted[path], at: path) }
        }
        return reverted.map { String($0.dropFirst().replacing("/", with: ".")) }.sorted()
    }

    /// Changes whenever another file is applied.
    package var fileVersion: String { InventoryHash.of("\(appliedFiles.map(\.settings))") }

    package mutating func putTargetIntoEffect() {
        if let source = operation?.options?.source, let fingerprint = source.fingerprint {
            if appliedFiles.isEmpty { appliedFiles = [.init(inventory.inventory)] }
            if appliedFiles.last != fingerprint {
                // A copy that was pulled differs from the last file by the deviations.
                let pulled = AgentPB.InventoryFingerprint(inventory.inventory)
                if pulled != appliedFiles.last, pulled != fingerprint { appliedFiles.append(pulled) }
                appliedFiles.append(fingerprint)
                appliedFiles.thinOut(to: 32, keepingLast: 20)
            }
            deviations = source.deviations ?? .init()
            let retired = caRecipients(of: inventory.inventory).filter { !caRecipients(of: target.inventory).contains($0) }
            addKeysWithCAs(retired, ofKit: false)
            // The stored kit may need one of them.
            if !retired.isEmpty { hasRecoveryKit = false }
        }
        if target.inventory.generation != inventory.inventory.generation { isGenerationAutomatic = false }
        inventory = target
    }
}

extension [AgentPB.InventoryFingerprint] {
    /// Drops the older files that differ least from their successors, because their checkouts resemble those. The first one stays.
    fileprivate mutating func thinOut(to limit: Int, keepingLast recent: Int) {
        while count > limit {
            let gaps = zip(self, dropFirst()).map { $0.distance(to: $1) }
            let older = (1..<count - recent).min { gaps[$0] < gaps[$1] }
            remove(at: older ?? 0)
        }
    }
}

extension AgentPB.InventoryFingerprint {
    package init(_ inventory: Inventory) {
        self.init(settings: CanonicalInventory.settings(inventory.resolved).map { Self.hash($0) << 16 | Self.hash($1) }.sorted())
    }

    private static func hash(_ text: String) -> UInt64 { UInt64(InventoryHash.of(text).prefix(4), radix: 16) ?? 0 }

    /// Nil stands for the default.
    fileprivate func has(_ value: String?, at path: String) -> Bool {
        settings.first { $0 >> 16 == Self.hash(path) }.map { $0 & 0xffff } == value.map(Self.hash)
    }

    /// The number of settings that differ.
    fileprivate func distance(to other: Self) -> Int { Set(Set(settings).symmetricDifference(other.settings).map { $0 >> 16 }).count }
}

extension AgentPB.InventoryDeviations {
    package init(of target: Inventory, from file: Inventory) {
        self.init(engine: target.engine.name != file.engine.name)
        for listed in file.hosts.sorted(by: { $0.name < $1.name }) {
            guard let host = target.hosts.first(where: { $0.name == listed.name }) else {
                evicted.append(listed.name)
                continue
            }
            if host.role != listed.role { roles.append(host.name) }
            if host.unit != listed.unit { droppedUnits.append(host.name) }
        }
    }

    /// What the record has once `target`, which was derived from `file`, is in effect. In a team, a file without edits may have been
    /// pulled, and then says nothing about the one in the repository. It ends the entries that it agrees with only if it `isReviewed`.
    package init(of target: Inventory, from file: InventoryDocument, isReviewed: Bool, after record: ClusterRecord?) {
        self.init(of: target, from: file.inventory)
        guard let record, !isReviewed, Set(record.issued.compactMap(\.operatorName)).count > 1 else { return }
        let current = record.inventory.inventory
        let old = record.deviations
        // A file that cannot be resolved is refused before it is applied.
        guard (try? record.resolving(file))?.inventory.digest == current.digest else { return }
        let visible = Self(of: current, from: file.inventory)
        roles = Set(old.roles).subtracting(visible.roles).union(roles).sorted()
        droppedUnits = Set(old.droppedUnits).subtracting(visible.droppedUnits).union(droppedUnits).sorted()
        evicted = Set(old.evicted).union(evicted).sorted()
        engine = engine || old.engine && !visible.engine
    }

    /// The voters that the file stands for, given those that are in effect.
    fileprivate func voters(of file: Inventory, current: [String]) -> Set<String> {
        func count(_ voters: Set<String>) -> Int { voters.subtracting(evicted).count }
        let written = Set(file.voters.map(\.name))
        let allStandIns = Set(current).intersection(roles)
        let standIns = allStandIns.intersection(file.hosts.map(\.name))
        var remembered = written.subtracting(roles).union(standIns)
        // A file that deletes a stand-in, and names no successor, wants a replaced voter back.
        let vacancies = min(allStandIns.count - standIns.count, max(0, current.count - count(remembered)))
        remembered.formUnion(written.subtracting(remembered).subtracting(evicted).sorted().prefix(vacancies))
        if count(remembered) == current.count { return remembered }
        // The file may exchange a stand-in for another host, or grow the cluster onto both a replaced voter and its stand-in.
        let wantsBoth = written.isSuperset(of: standIns) && count(remembered).isMultiple(of: 2) && !count(written).isMultiple(of: 2)
        return count(written) == current.count || wantsBoth ? written : remembered
    }

    /// Nil if there are none.
    package func summary(of target: Inventory, file: String) -> String? {
        var parts = roles.map { name in "\(name) is a \(target.voters.contains { $0.name == name } ? "voter" : "spare")" }
        parts += evicted.map { "\($0) is evicted" } + droppedUnits.map { "\($0) uses Covey's own unit" }
        if engine { parts.append("the engine is \(target.engine.name)") }
        return parts.isEmpty
            ? nil : "unlike in \(file), \(parts.joined(separator: ", ")). The cluster remembers this; the file needs no edit"
    }
}

extension Inventory {
    /// How `target` differs, apart from the settings at and below these paths. Values are left out, because plans end up in logs.
    package func edits(by target: Inventory, except ignored: [String] = []) -> [String] {
        let old = CanonicalInventory.settings(resolved)
        let new = CanonicalInventory.settings(target.resolved)
        let before = Set(hosts.map(\.name))
        let after = Set(target.hosts.map(\.name))
        let settings = Set(old.keys).union(new.keys).filter { path in
            old[path] != new[path] && !before.symmetricDifference(after).contains { path.contains("/hosts/\($0)/") }
        }
        let names = settings.map { $0.dropFirst().replacing("/", with: ".") }
        let edits = after.subtracting(before).map { "adds host \($0)" } + before.subtracting(after).map { "deletes host \($0)" }
        return (edits + names.filter { name in !ignored.contains { (name + ".").hasPrefix($0 + ".") } }.map { "changes \($0)" }).sorted()
    }
}
