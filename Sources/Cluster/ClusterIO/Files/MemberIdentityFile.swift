// Files beside a member's data.

import Crypto
import Inventory
import JSON
import Linux
import Primitives

/// Detects which engine wrote a data directory, because the other engine must not be started on it.
package enum DataDirectoryFormat {
    package static func engine(_ data: String) throws(SystemError) -> String {
        if try FileSystem.exists(data + "/member/covey.json") { return "covey" }
        return try FileSystem.exists(data + "/member/snap/db") ? "etcd" : ""
    }
}

/// A file beside the data that records which member it belongs to.
package enum MemberIdentityFile {
    package static func write(_ path: String, _ cluster: String, _ member: String, token: String) throws(PKIError) {
        let json = JSONValue.object([
            .init("cluster", .string(cluster)), .init("member", .string(member)), .init("token", .string(token)),
        ])
        try PKIFileSystem.write(Array(PrettyJSON.text(json).utf8), to: path, mode: 0o600)
        try PKIFileSystem.syncParent(of: path)
    }

    package static func token(_ path: String) throws(SystemError) -> String? {
        // Without a valid file, the data's owner is unknown.
        guard let bytes = try FileSystem.readIfExists(path), let json = try? JSONValue(parsing: bytes) else { return nil }
        return json["token"]?.string
    }
}
