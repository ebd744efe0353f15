// migrate: sets the storage version in a stopped member's database. From 3.6 on, a server refuses a database that is meant for a later
// release; older servers do not check. Lowering the version is refused while the log since the last snapshot contains entries that the
// lower release cannot read.
//
// Our own data directories do not need this, because the server writes the cluster's version there at every start.

import CLI
import Compatibility
import EtcdToolSupport
import Formats
import Primitives
import Protobuf
import StateMachine

enum MigrateCommand {
    static func run(_ invocation: UtilInvocation) throws(ToolError) {
        let directory = invocation.values.text("data-dir")
        let target = try target(invocation.values.text("target-version"))
        if try CoveyDataDirectory.exists(directory) { return try compare(directory, target, invocation.console) }
        let database = try BoltFile(EtcdDataDirectory.databasePath(directory), call: "stat")
        guard invocation.lock(database) else {
            throw ToolError(.error, "a running etcd is using \(database.path)", advice: "Stop that member first.")
        }
        let source = try EtcdDataDirectory(directory, wal: nil)
        let current = try version(of: source)
        if current == target {
            return invocation.console.info("storage version up-to-date", [("storage-version", target.short)])
        }
        let newest = (invocation.release.version ?? .newest).version
        var refusal: ToolError?
        if let unknown = [current, target].first(where: { $0 > newest }) {
            refusal = ToolError(.error, "cannot create migration plan: version \"\(unknown)\" is not supported")
        } else if let needed = try leastVersion(in: source.log), needed > target {
            refusal = ToolError(
                .error,
                "cannot downgrade storage, WAL contains newer entries, as the target version (\(target)) is lower than the version "
                    + "(\(needed)) detected from WAL logs",
                advice: "Start the member once more and run `downgrade enable \(target.short)`; a snapshot then covers those entries.")
        }
        if let refusal {
            guard invocation.values.bool("force") else { throw refusal }
            invocation.console.info("normal migrate failed, trying with force", [("error", refusal.message)])
        }
        let stored = target.storageVersion.map { "\($0)" }
        try DatabaseRewrite.run(source.database, .changed(to: stored))
        if refusal == nil {
            invocation.console.info("updated storage version", [("new-storage-version", "\(target)")])
        } else if stored == nil {
            invocation.console.warn("forcefully cleared storage version")
        } else {
            invocation.console.warn("forcefully set storage version", [("storage-version", target.short)])
        }
    }

    private static func target(_ text: String) throws(ToolError) -> ClusterVersion {
        let parts = text.split(separator: ".", omittingEmptySubsequences: false).map(String.init)
        guard parts.count == 2 else {
            throw .arguments("wrong target version format, expected \"X.Y\", got \(GoStrconv.quote(text))")
        }
        var numbers: [Int] = []
        for part in parts {
            do { numbers.append(Int(clamping: try GoStrconv.parseInt(part))) } catch {
                throw .arguments("failed to parse target version: \(NumberArguments.errorMessage("ParseInt", part, error))")
            }
        }
        let target = ClusterVersion(numbers[0], numbers[1])
        guard target >= CompatibilityVersion.v3_5.version else {
            throw .arguments("target version \(GoStrconv.quote(target.short)) not supported. Minimal \"\(CompatibilityVersion.v3_5)\"")
        }
        return target
    }

    private static func compare(_ directory: String, _ target: ClusterVersion, _ console: UtilConsole) throws(ToolError) {
        let stored = ClusterVersion.stored(in: try CoveyDataDirectory(directory).store().view()) ?? CompatibilityVersion.v3_5.version
        guard target == stored else {
            throw ToolError(
                .error, "the storage version of \(directory) is \(stored.short) and cannot be set: it follows the cluster version",
                advice: "To lower it, start the members and run `downgrade enable \(target.short)`.")
        }
        console.info("storage version up-to-date", [("storage-version", target.short)])
    }

    /// The database's storage version. One without it counts as 3.5 if it records a term; etcd 3.4 does not, and this then throws.
    private static func version(of source: EtcdDataDirectory) throws(ToolError) -> ClusterVersion {
        if let text = source.facts.storageVersion {
            guard let version = ClusterVersion(text) else {
                throw ToolError(
                    .error, "the storage version of \(source.database.path) is \(GoStrconv.quote(text)), which is not a version")
            }
            return version.release
        }
        guard source.facts.term != nil else {
            throw ToolError(
                .error, "cannot detect storage schema version: missing term information",
                advice: "The directory was written by etcd 3.4, or its member has never been part of a cluster: start it with 3.5 first.")
        }
        return CompatibilityVersion.v3_5.version
    }

    /// The lowest etcd version that can read the entries since the last snapshot; nil if any can. Only `downgradeVersionTest` entries,
    /// which etcd's tests write, require a version.
    private static func leastVersion(in log: ReadOnlyWAL) throws(ToolError) -> ClusterVersion? {
        var least: ClusterVersion?
        for entry in log.recovered.entries where entry.kind == 0 {
            guard let data = entry.data, !data.isEmpty else { continue }
            // An entry that cannot be decoded as a request belongs to the v2 API.
            guard let request = try? InternalRaftRequest(decoding: data),
                case .downgradeVersionTest(let test)? = request.kind
            else { continue }
            least = max(least ?? CompatibilityVersion.v3_6.version, ClusterVersion(test.ver)?.release ?? CompatibilityVersion.v3_6.version)
        }
        return least
    }
}
