// `covey quarantine`: lists the data that operations have moved aside, and rebuilds the cluster from one entry.

import Advice
import AgentProtocol
import CLI
import Formats
import IO
import Inventory
import JSON
import Operations
import Primitives
import Protobuf
import RecoveryModel
import Rules

extension Subcommand {
    static let listQuarantine = Subcommand.onCluster(
        Command(
            "ls", CommonOptions.inventory, "list the quarantined data on each host",
            description: """
                REVISION is the highest one that the data may have. Of the entries of one operation, restore the one with the highest.
                Exit codes: 0 done, 1 a host is unreachable.
                """, options: CommonOptions.standard)
    ) { command, session throws(OperationError) in
        let (planner, view) = (RecoveryPlanner(session.coordinator), await session.reader.observe(.hosts))
        let hosts = view.agents.keys.sorted()
        var failures = view.unreachable.sorted { $0.key < $1.key }.map { "\($0.key) is unreachable: \($0.value)" }
        var list = TableOutput(["HOST", "ENTRY", "QUARANTINED", "REASON", "OPERATION", "MEMBER", "REVISION", "SIZE"])
        for (host, result) in zip(hosts, await hosts.concurrentResults { try await planner.quarantine(on: $0) }) {
            switch result {
            case .failure(let error): failures.append(error.text)
            case .success(let entries):
                for entry in entries {
                    let (member, cluster) = (hex16(entry.data?.memberId ?? 0), hex16(entry.data?.clusterId ?? 0))
                    // Data is often quarantined because it is damaged. `covey quarantine restore` reports the reason.
                    let revision = try? await planner.offlineState(host, quarantined: entry.name).revisionMax
                    list.add(
                        [
                            host, entry.name, UTCTime.stamp(entry.time), entry.reason, entry.operation, member,
                            revision.map { "\($0)" } ?? "unknown",
                            ByteSizeFormatter.format(entry.bytes),
                        ],
                        [
                            "host": .string(host), "entry": .string(entry.name), "path": .string(entry.path), "time": .number(entry.time),
                            "reason": .string(entry.reason), "operation": .string(entry.operation), "memberID": .string(member),
                            "clusterID": .string(cluster), "revisionMax": revision.map { .number($0) } ?? .null,
                            "bytes": .number(entry.bytes),
                        ])
                }
            }
        }
        if command.values.asJSON {
            TerminalOutput.json(["entries": list.json, "failures": .array(failures.map { .string($0) })])
        } else {
            TerminalOutput.data(list.isEmpty ? "no reachable host has quarantined data\n" : list.text)
            if !list.isEmpty, view.record?.activeMembership == nil {
                let restore = Remedy.restoreQuarantine(host: "HOST", entry: "ENTRY").command(file: command.file.path)
                TerminalOutput.error("To bring the cluster back from the latest entry with the highest revision: \(restore)\n")
            }
        }
        for failure in failures { TerminalOutput.problem(failure, of: command.name) }
        return failures.isEmpty ? 0 : 1
    }

    static let restoreQuarantine = Subcommand.onCluster(
        Command(
            "restore", "HOST ENTRY", "replace the cluster's data with a copy of quarantined data",
            description: """
                Shows what will be lost and asks for confirmation. The current data is quarantined in turn, the old members can
                never rejoin, and the revision is bumped so that every watch restarts.
                Exit codes: 0 done, 3 refused and nothing changed, 4 stopped midway.
                """,
            options: CommonOptions.standard + [
                CommonOptions.yes, CommonOptions.exclude, CommonOptions.catchUpTimeout, CommonOptions.keepLeases,
            ])
    ) { command, session throws(OperationError) in
        guard command.words.count == 2 else {
            throw OperationError(.usage, text: "specify HOST ENTRY, as `covey quarantine ls` prints them")
        }
        let (host, entry, planner) = (command.words[0], command.words[1], RecoveryPlanner(session.coordinator))
        try session.exclude(command.values.list("exclude"))
        let view = try await session.observeForRecovery()
        guard session.agents.hosts.contains(host) else {
            throw OperationError(.usage, text: "\(host) is not a host in \(command.file.path)")
        }
        var (recovery, revision) = try await planner.recovery(from: entry, on: host, view)
        recovery.dropsLeases = !command.flag("keep-leases")
        let current = await planner.lastRevision(view).map { "The cluster's current data, at revision \($0), is quarantined." }
        session.console.show(
            "\(command.inventory.name) will be restored from \(entry) on \(host), which holds at most revision \(revision).\n"
                + "  - LOST: everything that is not in that data. \(current ?? "No reachable host has current data.")\n"
                + (command.inventory.voters.contains { $0.name == host }
                    ? "" : "  - \(host) is a spare, and becomes an additional voter. Afterwards, \(Remedy.apply) removes it again.\n")
                + session.restoreNotice(leasedKeys: nil, areDropped: recovery.dropsLeases, view)
                + UnreachableHostsNotice.confirmationText(view))
        try await session.coordinator.run(recovery, view: view)
        return 0
    }
}
