// import: converts the data directory of an etcd member to Covey's format; see `EtcdImport`. It either creates a new directory and leaves
// the locked source unchanged, or converts the directory in place (`InPlaceImport`).

import EtcdToolSupport
import Formats
import Primitives
import StateMachine
import WAL

enum ImportCommand {
    static func run(_ invocation: UtilInvocation) throws(ToolError) {
        let path = try invocation.singleArgument("import requires exactly one argument: the data directory of an etcd member")
        let console = invocation.console
        let target = invocation.path("data-dir")
        guard invocation.values.bool("in-place") == (target == nil) else {
            throw .arguments("import needs either --data-dir, a new directory, or --in-place")
        }
        guard let target else { return try inPlace(path, invocation) }
        let data = try EtcdImport(path, wal: invocation.path("source-wal-dir"))
        let site = try DataDirectoryBuilder(target, wal: invocation.path("wal-dir"), format: invocation.dataFormat)
        let log = data.source.log
        for damage in log.broken { console.warn("skipped a damaged snapshot file", [("error", "\(damage)")]) }
        console.info(
            "importing data directory",
            [
                ("path", path), ("data-dir", site.directory), ("member-id", "\(log.identity.member)"),
                ("cluster-id", "\(log.identity.cluster)"),
            ])
        let applied = try data.makeStore(site.data.store, format: site.format)
        try log.copy(wal: site.data.wal, snap: site.data.snap)
        try site.finish()
        console.info(
            "imported data directory", [("path", path), ("data-dir", site.directory)], json: data.facts(entriesApplied: applied))
    }

    private static func inPlace(_ path: String, _ invocation: UtilInvocation) throws(ToolError) {
        guard invocation.path("wal-dir") == nil else {
            throw .arguments("--wal-dir applies only to a new directory; with --in-place, use --source-wal-dir")
        }
        let console = invocation.console
        let data = DataDirectory(path, wal: invocation.path("source-wal-dir"))
        switch try InPlaceImport.run(data, format: invocation.dataFormat, objection: { _, _ in nil }, report: { console.info($0, $1) }) {
        case .done: break
        case .alreadyConverted: console.info("the data directory is already in Covey's format", [("data-dir", path)])
        case .isEmpty:
            throw ToolError(
                .error, "\(path) is not a data directory of etcd: there is no \(EtcdDataDirectory.databasePath(path))",
                advice: "Specify the directory that etcd uses as --data-dir.")
        }
    }
}
