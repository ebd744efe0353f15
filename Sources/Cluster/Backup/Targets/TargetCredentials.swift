// The credentials of a backup target. They are never in an inventory, but in a file that only its owner can read, or come from
// systemd.

import BackupModel
import Crypto
import Glibc
import Linux

package enum TargetCredentials {
    struct File {
        var path: String
        var bytes: [UInt8]
    }

    /// The places where the credentials may be, in this order: the path in the inventory, the systemd credential `backup-NAME`, and
    /// the file /etc/covey/backup/NAME.
    static func candidates(_ settings: TargetSettings) -> [String] {
        if let path = settings.credentials { return [path] }
        let directory = unsafe getenv("CREDENTIALS_DIRECTORY").map { unsafe String(cString: $0) }
        return (directory.map { ["\($0)/backup-\(settings.name)"] } ?? []) + ["/etc/covey/backup/\(settings.name)"]
    }

    /// Returns the path of the target's credentials file, or nil if it has none.
    static func path(_ settings: TargetSettings) -> String? { candidates(settings).first { FileSystem.isAccessible($0) } }

    static func read(_ settings: TargetSettings, _ title: String) throws(TargetError) -> File {
        guard let path = path(settings) else {
            throw TargetError(
                .setup, title, "there are no credentials; put them in \(candidates(settings).last ?? "") on this host, mode 0600")
        }
        let file: FileSystem.Contents
        do throws(SystemError) { file = try FileSystem.readWithMode(path) } catch {
            let advice = error.code == EACCES ? "; the file must belong to the user who takes or reads the backups" : ""
            throw TargetError(.setup, title, "credentials: \(error)\(advice)")
        }
        guard file.mode & 0o077 == 0 else {
            throw TargetError(.setup, title, "the credentials in \(path) can be read by others; run: chmod 600 \(path)")
        }
        return File(path: path, bytes: file.bytes)
    }
}
