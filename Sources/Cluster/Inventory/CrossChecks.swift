// Checks that involve several keys: values that must differ, fit together, or add up.

import Advice
import CLI

extension Inventory {
    func crossChecks() -> [InventoryProblem] {
        hostAddresses() + ports() + voterCount() + zones() + selfHealing() + times() + sizes() + certificates() + listening()
            + directories() + engines() + accesses() + artifacts() + backupChecks() + foreignUnits() + authentication()
            + applicationProblems()
    }

    func place(_ path: String) -> SourcePosition {
        // If the key is not in the file, use the position of its nearest parent.
        var parts = path.split(separator: ".")
        while !parts.isEmpty {
            if let place = resolved.find(parts.joined(separator: "."))?.place { return place }
            parts.removeLast()
        }
        return SourcePosition(line: 1, column: 1)
    }

    private func problem(_ path: String, _ what: String, _ remedy: String) -> InventoryProblem {
        InventoryProblem(.error, at: place(path), path, what, remedy: remedy)
    }

    private func warning(_ path: String, _ what: String, _ remedy: String) -> InventoryProblem {
        InventoryProblem(.warning, at: place(path), path, what, remedy: remedy)
    }

    private func hostAddresses() -> [InventoryProblem] {
        var found: [InventoryProblem] = []
        var first: [String: String] = [:]
        let addresses =
            hosts.map { ($0, "address", $0.address) }
            + hosts.compactMap { host in
                host.separatePeerAddress.map { (host, "peerAddress", $0) }
            }
        for (host, key, address) in addresses {
            let path = "spec.hosts.\(host.name).\(key)"
            if AddressText.isWildcard(address) {
                found.append(
                    problem(
                        path, "\(address) is a wildcard address that other hosts cannot connect to",
                        "use the host's own address, and spec.network.listen for the listen address"))
            } else if supervisor == .systemd && hosts.count > 1 && AddressText.isLoopback(address) {
                found.append(
                    problem(
                        path, "\(address) cannot be reached from other hosts", "for a cluster on one machine set spec.supervisor: processes"
                    ))
            }
            let owner = first[address.lowercased()] ?? host.name
            if owner != host.name, supervisor == .systemd {
                found.append(problem(path, "\(address) is also the address of \(owner)", "each host needs a unique address"))
            }
            first[address.lowercased()] = owner
        }
        return found
    }

    private func ports() -> [InventoryProblem] {
        var found: [InventoryProblem] = []
        for path in ["client", "peer", "metrics"].map({ "spec.network.\($0)" }) where instance != .first {
            guard let port = resolved.find(path), port.isDefault, port.place != nil else { continue }
            found.append(problem(path, "is the port of instance 0", "leave it out, or choose another port"))
        }
        var taken: [String: String] = [:]
        for host in hosts {
            // The metrics port is always bound on the loopback address of the machine.
            let local = supervisor == .processes ? "loopback" : host.address.lowercased()
            let address =
                supervisor == .processes && AddressText.isLoopback(host.address)
                ? "loopback" : host.address.lowercased()
            for (kind, port, on) in [
                ("client", host.clientPort, address), ("peer", host.peerPort, address),
                ("metrics", host.metricsPort, local),
            ] {
                let key = "\(on) \(port)"
                if let other = taken[key] {
                    found.append(
                        problem(
                            "spec.hosts.\(host.name).\(kind)", "port \(port) on \(host.address) is also the \(other)",
                            "client, peer and metrics ports must be unique per address")
                    )
                }
                taken[key] = taken[key] ?? "\(kind) port of \(host.name)"
            }
        }
        return found
    }

    private func voterCount() -> [InventoryProblem] {
        let count = voters.count
        if count == 0 {
            return [problem("spec.hosts", "no host has the role voter", "give one, three or five hosts that role")]
        }
        if count > 7 {
            return [
                problem(
                    "spec.hosts", "\(count) voters exceed the limit of seven", "use 3 or 5: each write waits for a majority")
            ]
        }
        if count % 2 == 0 && !allowsEvenVoters {
            // Not an error: commands write the actual membership into the file. The planner refuses it as a target.
            return [
                warning(
                    "spec.hosts", "\(count) voters tolerate \(tolerance) failures, no more than \(count - 1) would",
                    "use an odd number, make one a spare, or accept it with spec.policy.evenVoters: true")
            ]
        }
        return []
    }

    private func selfHealing() -> [InventoryProblem] {
        var found: [InventoryProblem] = []
        if let zone = maintenance.leaderZone, !hosts.contains(where: { $0.zone == zone }) {
            found.append(warning("spec.policy.leaderZone", "no host is in zone \(zone)", "name the zone of a voter"))
        }
        if maintenance.replacesMembers, voters.count < 3 {
            found.append(warning("spec.policy.autoReplace", "needs a quorum without the dead member", "use at least three voters"))
        }
        return found
    }

    private func zones() -> [InventoryProblem] {
        let zoned = voters.filter { $0.zone != nil }
        if zoned.isEmpty { return [] }
        if let without = voters.first(where: { $0.zone == nil }) {
            return [warning("spec.hosts.\(without.name)", "has no zone while others have", "give it one")]
        }
        var counts: [String: Int] = [:]
        for host in zoned { counts[host.zone ?? "", default: 0] += 1 }
        return counts.sorted { $0.key < $1.key }.compactMap { zone, count in
            guard count > tolerance, counts.count > 1 else { return nil }
            let text = "zone \(zone) has \(count) of \(voters.count) voters: losing the zone loses quorum"
            return warning("spec.hosts", text, "spread voters so that no zone has more than \(tolerance)")
        }
    }

    private func times() -> [InventoryProblem] {
        var found: [InventoryProblem] = []
        if election < 5 * heartbeat {
            found.append(
                problem(
                    "spec.tuning.election",
                    "\(DurationText.format(election)) is less than five heartbeats of \(DurationText.format(heartbeat))",
                    "at least \(DurationText.format(5 * heartbeat))"))
        }
        for (name, value) in [("heartbeat", heartbeat), ("election", election)]
        where value % GoDuration.millisecond != 0 {
            found.append(
                problem(
                    "spec.tuning.\(name)", "\(DurationText.format(value)) is not a whole number of milliseconds",
                    "round it"))
        }
        let path = "spec.tuning.autoCompaction.retention"
        switch compaction {
        case .periodic(let age) where age <= 0:
            found.append(problem(path, "is not a duration, which mode periodic needs", "for example 1h"))
        case .revisions(let count) where count <= 0:
            found.append(problem(path, "is not a number of revisions, which mode revision needs", "for example 10000"))
        default: break
        }
        return found
    }

    private func sizes() -> [InventoryProblem] {
        guard quotaBytes > 8 << 30 else { return [] }
        let text =
            "\(SizeLiteral.format(quotaBytes)) is more than 8GiB: adding or restoring a member will be slow"
        return [warning("spec.storage.quota", text, "split the data across clusters, or ignore this warning")]
    }

    private func certificates() -> [InventoryProblem] {
        var found: [InventoryProblem] = []
        for (name, ca) in [("peerCA", peerCA), ("clientCA", clientCA)]
        where ca.files == nil && ca.externalDirectory == nil && !ca.isNone && ca.lifetime < 2 * leafLifetime {
            found.append(
                problem(
                    "spec.tls.\(name).lifetime",
                    "\(DurationText.format(ca.lifetime)) is less than twice the lifetime of a certificate",
                    "at least \(DurationText.format(2 * leafLifetime))"))
        }
        for (name, ca) in [("peerCA", peerCA), ("clientCA", clientCA)] {
            found += files(ca, "spec.tls.\(name)") + leaves(ca, "spec.tls.\(name)")
        }
        if let open = unencryptedTrafficWarning {
            found.append(warning("spec.tls", open, "keep the ports on an isolated network: docs/how-to/ports-and-firewall.md"))
        }
        for name in extraNames.keys.sorted() where !hosts.contains(where: { $0.name == name }) {
            found.append(
                problem(
                    "spec.tls.leaf.extraSANs.\(name)", "there is no host \(name)",
                    "hosts: " + hosts.map(\.name).joined(separator: ", ")))
        }
        return found
    }

    private func files(_ ca: CASettings, _ path: String) -> [InventoryProblem] {
        ["certificate", "key.file"].compactMap { key in
            let isGiven = resolved.find("\(path).\(key)")?.isAbsent == false
            if ca.files != nil && !isGiven {
                return problem(path, "mode files needs \(key)", "give the path on the operator's machine")
            }
            if ca.files == nil && isGiven {
                return problem("\(path).\(key)", "applies only to mode files", "write mode: files, or leave it out")
            }
            return nil
        }
    }

    private func leaves(_ ca: CASettings, _ path: String) -> [InventoryProblem] {
        var found: [InventoryProblem] = []
        let isGiven = resolved.find("\(path).directory")?.isAbsent == false
        if ca.externalDirectory != nil && !isGiven {
            found.append(problem(path, "mode external needs directory", "give the directory that contains the certificates on each host"))
        }
        if ca.externalDirectory == nil && isGiven {
            found.append(problem("\(path).directory", "applies only to mode external", "write mode: external, or leave it out"))
        }
        return found
    }

    private func authentication() -> [InventoryProblem] {
        guard enablesAuthentication, clientCA.isNone || clientCA.externalDirectory != nil else { return [] }
        let path = "spec.auth.enabled"
        return [problem(path, "needs client certificates that Covey issues", "set spec.tls.clientCA.mode to managed or files")]
    }

    private func listening() -> [InventoryProblem] {
        let lists = hosts.flatMap { host in host.listenLists.map { ("hosts.\(host.name).\($0.key)", $0.addresses) } }
        return (lists + [("network.listen", listenAddress.map { [$0] } ?? [])]).flatMap { path, addresses in
            addresses.filter { !AddressText.isIP($0) }.map {
                problem("spec." + path, "\($0) is a host name", "give an IP address to listen on")
            }
        }
    }

    /// Settings that not every etcd supports cause a warning instead of being ignored silently.
    private func engines() -> [InventoryProblem] {
        func isGiven(_ path: String) -> Bool { resolved.find(path)?.place != nil }
        guard engine.binary != nil else {
            guard isGiven("spec.server.binary") else { return [] }
            let remedy = "write engine: etcd, or keep it for migrating back: \(Remedy.migrate(engine: "etcd"))"
            return [warning("spec.server.binary", "has no effect while the engine is covey", remedy)]
        }
        let all = [
            ("spec.tls.minVersion", "has no effect before etcd 3.6"), ("spec.log.format", "has no effect before etcd 3.6"),
            ("spec.server.accessLog", "has no effect: etcd has no such log"),
            ("spec.tuning.ioThreads", "has no effect: etcd has no flag for it"),
        ]
        return all.filter { isGiven($0.0) }.map { warning($0.0, $0.1, "leave it out, or use engine covey") }
    }

    private func foreignUnits() -> [InventoryProblem] {
        hosts.compactMap { host in
            guard let unit = host.unit else { return nil }
            let path = "spec.hosts.\(host.name).unit"
            if supervisor == .processes {
                return problem(path, "\(unit) is a systemd service, but the supervisor is processes", "leave it out")
            }
            if unit.hasPrefix("covey-") { return problem(path, "\(unit) is one of Covey's own units", "leave it out") }
            return nil
        }
    }

    private func accesses() -> [InventoryProblem] {
        guard accessLog == nil else { return [] }
        return ["spec.server.accessLogPrefixes", "spec.server.accessLogTo"].filter { resolved.find($0)?.place != nil }.map {
            problem($0, "has no effect without accessLog", "set accessLog: writes, reads or all, or leave it out")
        }
    }

    private func artifacts() -> [InventoryProblem] {
        var found: [InventoryProblem] = []
        let path = "spec.server.artifact"
        if artifact.file == nil {
            for (key, isGiven) in [
                ("signer", artifact.signer != nil), ("keys", !artifact.keys.isEmpty), ("allowUnsigned", artifact.allowsUnsigned),
            ] where isGiven {
                found.append(
                    warning(
                        "\(path).\(key)", "has no effect without file: hosts run their installed package",
                        "give spec.server.artifact.file, or leave it out"))
            }
        } else if artifact.allowsUnsigned {
            found.append(
                warning(
                    "\(path).allowUnsigned", "allows unsigned releases to run",
                    "sign them: \(Remedy.signRelease)"))
        }
        if engine.binary != nil && artifact.file == nil && (artifact.sha256 != nil || version != nil) {
            found.append(
                warning(
                    artifact.sha256 != nil ? "\(path).sha256" : "spec.server.version",
                    "has no effect: with engine etcd and no file, hosts run their installed etcd",
                    "give spec.server.artifact.file, or leave it out"))
        }
        return found
    }

    private func directories() -> [InventoryProblem] {
        var found: [InventoryProblem] = []
        if ["versions", "quarantine"].contains(name) {
            found.append(
                problem("metadata.name", "\(name) is reserved for a directory next to the clusters' data", "choose another name"))
        }
        if let walDirectory, walDirectory == dataDirectory {
            found.append(
                problem("spec.storage.walDir", "is the same as the data directory", "leave it out, or give a directory on another disk"))
        }
        if supervisor == .processes {
            for name in ["dataDir", "walDir"] where resolved.find("spec.storage.\(name)")?.isAbsent == false {
                found.append(
                    problem(
                        "spec.storage.\(name)", "cannot be used with supervisor processes",
                        "leave it out, and use `covey up --state-dir`"))
            }
        }
        return found
    }
}
