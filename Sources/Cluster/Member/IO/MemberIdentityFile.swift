// Files beside a member's data.

import Crypto
import Inventory
import JSON
import Linux
import Primitives

/// Detects which engine wrote a data directory, because the other engine must not be started on it.
package enum DataDirectoryFormat {
    package static func engine(_ data: String, on disk: any Disk) throws(SystemError) -> String {
        if try disk.exists(data + "/member/covey.json") { return "covey" }
        return try disk.exists(data + "/member/snap/db") ? "etcd" : ""
    }
}

/// A file beside the data that records which member it belongs to.
package enum MemberIdentityFile {
    package static func write(_ path: String, _ cluster: String, _ member: String, token: String, on disk: any Disk) throws(SystemError) {
        let json = JSONValue.object([
            .init("cluster", .string(cluster)), .init("member", .string(member)), .init("token", .string(token)),
        ])
        try disk.write(Array(PrettyJSON.text(json).utf8), to: path, mode: 0o600)
    }

    package static func token(_ path: String, on disk: any Disk) throws(SystemError) -> String? {
        // Without a valid file, the data's owner is unknown.
        guard let bytes = try disk.readIfExists(path), let json = try? JSONValue(parsing: bytes) else { return nil }
        return json["token"]?.string
    }
}
