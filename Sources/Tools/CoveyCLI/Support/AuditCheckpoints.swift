// The last audit record of each host that this machine has verified. A log that was truncated or rewritten does not contain it.
//
// A reinstalled host starts a new log. Only this machine knows that the host was enrolled again, and reports the restart once instead of
// reporting a broken log forever.

import Crypto
import IO
import Inventory
import JSON
import Linux
import Operations
import Rules

struct AuditCheckpoints {
    private let path: String
    private var seen: [String: AuditChain.Anchor] = [:]
    private var enrolledAgain: Set<String> = []

    init(_ directory: StateDirectory) throws {
        path = directory.root + "/audit-seen.json"
        guard let bytes = try FileSystem.readIfExists(path) else { return }
        let malformed = OperationError(text: "\(path) is malformed. Restore it from a copy, or remove it to trust the logs as they are now")
        // The parser's error would add nothing to that advice.
        guard let members = (try? JSONValue(parsing: bytes))?.members else { throw malformed }
        for member in members {
            guard let record = member.value["record"]?.uint64, let hash = member.value["hash"]?.string else { throw malformed }
            seen[member.name] = AuditChain.Anchor(record: record, hash: hash)
            if member.value["enrolledAgain"]?.bool == true { enrolledAgain.insert(member.name) }
        }
    }

    func anchor(_ host: String) -> AuditChain.Anchor? { seen[host] }
    func wasEnrolledAgain(_ host: String) -> Bool { enrolledAgain.contains(host) }

    func update(_ chains: [(String, AuditChain)]) {
        var new = self
        for (host, chain) in chains where chain.count > 0 {
            new.seen[host] = AuditChain.Anchor(record: chain.count - 1, hash: chain.head ?? "")
            new.enrolledAgain.remove(host)
        }
        new.save()
    }

    /// Does nothing for a host whose log was never verified.
    func markReenrolled(_ host: String) {
        guard seen[host] != nil, !wasEnrolledAgain(host) else { return }
        var new = self
        new.enrolledAgain.insert(host)
        new.save()
    }

    /// For enrollment, which has already succeeded and must not fail because of this file.
    static func markReenrolled(_ host: String, in directory: StateDirectory) {
        do { try AuditCheckpoints(directory).markReenrolled(host) } catch {
            TerminalOutput.problem("cannot read the last verified audit records: \(error)", of: "op audit")
        }
    }

    private func save() {
        let json = JSONValue.object(
            seen.sorted { $0.key < $1.key }.map { host, anchor in
                let again: [JSONValue.Member] = enrolledAgain.contains(host) ? [.init("enrolledAgain", .bool(true))] : []
                return .init(host, .object([.init("record", .number(anchor.record)), .init("hash", .string(anchor.hash))] + again))
            })
        do throws(SystemError) { try FileSystem.write(Array(PrettyJSON.text(json).utf8), to: path, mode: 0o600) } catch {
            TerminalOutput.problem("cannot save the last verified audit records: \(error)", of: "op audit")
        }
    }
}
