// An obsolete etcdutl command. It only prints what to use instead.

import EtcdToolSupport
import Primitives
import WAL

enum LegacyCommands {
    /// Fails with advice. In etcd up to 3.5, `backup` copied a data directory with its v2 API keys and gave it new IDs.
    static func backup(_ invocation: UtilInvocation) throws(ToolError) {
        let directory = invocation.values.text("data-dir")
        let isOurs = try CoveyDataDirectory.exists(directory)
        throw ToolError(
            .error, "backup is not supported: it was for the keys of etcd's v2 API",
            advice: isOurs
                ? "Use `covey util export \(directory) --snapshot FILE`, and `covey util snapshot restore FILE`."
                : "Use `snapshot save`, or restore \(EtcdDataDirectory.databasePath(directory)) with --skip-hash-check.")
    }
}
