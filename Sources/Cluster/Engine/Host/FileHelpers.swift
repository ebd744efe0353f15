// Small file operations that several parts of the agent share.

import Crypto
import Digest
import JSON
import Linux
import Primitives
import Rules

extension Disk {
    /// Empty if the file does not exist.
    func textOrEmpty(_ path: String) throws(SystemError) -> String { String(decoding: try readIfExists(path) ?? [], as: UTF8.self) }

    /// The first timestamp from `now` on for which none of the paths exists, so that nothing from the same second is replaced.
    package func unusedTimestamp(_ now: Int64, _ paths: (Int64) -> [String]) -> Int64 {
        var moment = now
        // If a path cannot be checked, creating it fails too and reports why.
        while paths(moment).contains(where: isAccessible) { moment += 1 }
        return moment
    }

    package func unusedPath(_ now: Int64, _ path: (Int64) -> String) -> String { path(unusedTimestamp(now) { [path($0)] }) }
}

extension ClusterPaths {
    var loginFile: String { "\(agent.configurations)/backup/\(cluster).login" }

    /// The login for clusters that have authentication but no client certificates; nil if there is none.
    package func login(on disk: any Disk) throws -> (user: String, password: String)? {
        let path = loginFile
        // The directory may be closed to this user. If a login is needed after all, the member rejects the request, which is reported.
        guard disk.isAccessible(path) else { return nil }
        let file = try disk.readWithMode(path)
        guard file.mode & 0o077 == 0 else { throw AgentError(.failed, "\(path) is readable by other users; run: chmod 600 \(path)") }
        let line = String(decoding: file.bytes.prefix { $0 != 0x0a }, as: UTF8.self)
        guard let colon = line.firstIndex(of: ":") else { throw AgentError(.failed, "\(path): expected USER:PASSWORD") }
        return (String(line[..<colon]), String(line[line.index(after: colon)...]))
    }
}

extension HostRecord {
    /// Reads host.json; nil if the host was never enrolled.
    package init?(in directories: AgentPaths, on disk: any Disk) throws {
        guard let bytes = try disk.readIfExists(directories.hostFile) else { return nil }
        // Invalid JSON is reported below.
        guard let host = (try? JSONValue(parsing: bytes)).flatMap({ HostRecord($0) }) else {
            throw AgentError(.failed, "\(directories.hostFile) is damaged; restore it, or remove it and enroll this host again")
        }
        self = host
    }
}

/// Caches the digest of a file that rarely changes.
struct CachedFileDigest {
    private var key: [Int64] = []
    private var sha256 = ""

    /// Empty when the digest is unknown, because the file is missing or unreadable.
    mutating func of(_ path: String, on disk: any Disk) -> String {
        guard let status = bestEffort({ try disk.status(path) }) else { return "" }
        let now = status.stamp
        if now != key || sha256.isEmpty {
            // An empty digest means that it is unknown.
            sha256 = bestEffort { try disk.pki.digest(path).sha256 } ?? ""
            key = now
        }
        return sha256
    }
}
