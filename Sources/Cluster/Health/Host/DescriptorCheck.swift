// Detects a server that is running out of file descriptors. It cannot be asked, because it may already refuse the agent's connections.

import Glibc
import Linux
import Rules

enum DescriptorCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? {
        // The main process of an adopted unit may be a container's runtime.
        guard member.unit.active == "active", member.inventory?.adoptedUnit(of: machine.name) == nil else { return nil }
        let process = "\(machine.paths.root)/proc/\(member.unit.mainProcess)"
        guard let limit = try number(after: "Max open files", in: process + "/limits", machine.disk) else { return nil }

        // At its threshold, a server closes a sixteenth of its connections. That must not end the finding.
        let tooMany = Int(FileDescriptorLimit.threshold(.clients, of: limit)) * 9 / 10
        // The size of the table is an upper bound, and costs much less than a listing.
        guard let slots = try number(after: "FDSize:", in: process + "/status", machine.disk), slots >= tooMany,
            try machine.disk.namesIfExists(in: process + "/fd").count >= tooMany
        else { return nil }

        let cause =
            limit < member.inventory?.openFilesMax ?? 0
            ? "That is less than spec.limits.openFiles, so check its unit for an override of LimitNOFILE="
            : "Stop the client that holds so many connections, or raise spec.limits.openFiles"
        return HealthFinding(
            problem: .descriptors, evidence: "its server is running out of its \(limit) file descriptors, and may refuse clients. \(cause)")
    }

    /// Nil if the process has ended.
    private static func number(after label: String, in path: String, _ disk: any Disk) throws(SystemError) -> Int? {
        do throws(SystemError) {
            let line = String(decoding: try disk.read(path), as: UTF8.self).split(separator: "\n").first { $0.hasPrefix(label) }
            return line?.dropFirst(label.count).split(whereSeparator: \.isWhitespace).first.flatMap { Int($0) }
        } catch {
            guard error.code == ENOENT || error.code == ESRCH else { throw error }
            return nil
        }
    }
}
