// The location of a backup target: a directory, a bucket in an S3-compatible store, or a directory on an SFTP server.
//
//     near: /srv/backup                                        a directory: on another disk, or a mounted share
//     offsite: {url: s3://covey-backups/prod, region: eu-central-1, objectLock: 14d}
//     cellar: sftp://covey@cellar.example:22/srv/backup

package struct TargetSettings: Equatable, Sendable {
    package enum Location: Equatable, Sendable {
        case directory(String)
        /// The prefix has no slash at either end and may be empty.
        case s3(bucket: String, prefix: String)
        case sftp(user: String?, host: String, port: Int, path: String)

        package var isDirectory: Bool { if case .directory = self { true } else { false } }
    }

    /// Whether the bucket is in the path or in the host name.
    package enum Addressing: String, Sendable, CaseIterable { case auto, path, virtual }

    package var name: String
    package var location: Location
    /// The address of an S3-compatible store: `https://minio.example:9000`. Nil means Amazon's for the region.
    package var endpoint: String?
    package var region = "us-east-1"
    /// The PEM bundle with which the store's certificate is checked; nil for the system's own.
    package var trustedCA: String?
    /// The S3 Object Lock period, during which not even the cluster's hosts can delete or change a backup. 0 means no lock.
    package var objectLockSeconds: Int64 = 0
    /// The file with the credentials on the hosts; nil for the systemd credential `backup-NAME` or /etc/covey/backup/NAME.
    package var credentials: String?
    package var usesInstanceProfile = false
    package var addressing = Addressing.auto
    /// Nil for the proxy in the environment, if any.
    package var proxy: String?
    package var serverSideEncryption: String?
    package var kmsKey: String?

    package init(name: String, place: Location) {
        self.name = name
        self.location = place
    }

    package var url: String {
        switch location {
        case .directory(let path): path
        case .s3(let bucket, let prefix): "s3://\(bucket)" + (prefix.isEmpty ? "" : "/" + prefix)
        case .sftp(let user, let host, let port, let path):
            "sftp://" + (user.map { $0 + "@" } ?? "") + (host.contains(":") ? "[\(host)]" : host) + (port == 22 ? "" : ":\(port)") + path
        }
    }

    package static let allowed = "a directory /PATH, s3://BUCKET/PREFIX, or sftp://USER@HOST:PORT/PATH"

    /// Nil if the text is not a valid location.
    package static func location(_ url: String) -> Location? {
        guard url.utf8.count <= 1024, url.utf8.allSatisfy({ (0x21...0x7e).contains($0) && !#""'`\$%?#"#.utf8.contains($0) }) else {
            return nil
        }
        if url.hasPrefix("/") { return isPath(url) ? .directory(url) : nil }
        if url.hasPrefix("s3://") {
            let parts = url.dropFirst(5).split(separator: "/", omittingEmptySubsequences: false).map(String.init)
            guard isBucket(parts[0]), parts.dropFirst().allSatisfy({ !$0.isEmpty && $0 != "." && $0 != ".." }) else { return nil }
            return .s3(bucket: parts[0], prefix: parts.dropFirst().joined(separator: "/"))
        }
        guard url.hasPrefix("sftp://") else { return nil }
        let rest = url.dropFirst(7)
        guard let slash = rest.firstIndex(of: "/") else { return nil }
        let path = String(rest[slash...])
        var (user, host, port): (String?, Substring, Int) = (nil, rest[..<slash], 22)
        if let at = host.firstIndex(of: "@") {
            user = String(host[..<at])
            host = host[host.index(after: at)...]
        }
        if let colon = host.lastIndex(of: ":"), !host[colon...].contains("]") {
            guard let number = Int(host[host.index(after: colon)...]), (1...65535).contains(number) else { return nil }
            port = number
            host = host[..<colon]
        }
        if host.hasPrefix("["), host.hasSuffix("]") { host = host.dropFirst().dropLast() }
        // ssh would take a word that begins with a dash for an option.
        guard isPath(path), isWord(host), user.map({ isWord($0[...]) }) ?? true else { return nil }
        return .sftp(user: user, host: String(host), port: port, path: path)
    }

    private static func isPath(_ text: String) -> Bool {
        let parts = text.dropFirst().split(separator: "/", omittingEmptySubsequences: false)
        return text.hasPrefix("/") && parts.allSatisfy { !$0.isEmpty && $0 != "." && $0 != ".." }
    }

    private static func isBucket(_ text: String) -> Bool {
        (3...63).contains(text.utf8.count)
            && text.utf8.allSatisfy { (0x61...0x7a).contains($0) || (0x30...0x39).contains($0) || $0 == 0x2d || $0 == 0x2e }
    }

    private static func isWord(_ text: Substring) -> Bool {
        !text.isEmpty && text.first != "-" && text.utf8.allSatisfy { $0 != 0x40 && $0 != 0x2f && $0 != 0x5b && $0 != 0x5d }
    }
}
