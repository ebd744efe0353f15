// The file in which root configures an issuer. It names a program, or a server that receives a secret, so it is never part of the
// inventory, which hosts receive from each other.

import Glibc
import Host
import JSON
import Linux

struct IssuerSettings {
    private let path: String
    private let json: JSONValue

    static func issuer(_ path: String) throws -> any ExternalIssuer {
        try requireProtected(path)
        let bytes = try FileSystem.read(path)
        let settings: IssuerSettings
        do { settings = IssuerSettings(path: path, json: try JSONValue(parsing: bytes)) } catch { throw IssuerError("\(path): \(error)") }
        switch try settings.text("type") {
        case "vault": return try VaultIssuer(settings)
        case "command": return try CommandIssuer(settings)
        default: throw settings.error("type must be vault or command")
        }
    }

    /// Refuses a file that another user could change or replace, because that user could then act as root.
    static func requireProtected(_ path: String) throws {
        let parts = path.split(separator: "/")
        for last in parts.indices {
            let part = (path.hasPrefix("/") ? "/" : "") + parts[...last].joined(separator: "/")
            let status = try FileSystem.status(part)
            let isSticky = status.isDirectory && status.mode & 0o1000 != 0
            guard status.user == 0 || status.user == geteuid(), status.mode & 0o022 == 0 || isSticky else {
                throw IssuerError("\(part) must be owned by root, and writable only by its owner")
            }
        }
    }

    func error(_ text: String) -> IssuerError { IssuerError("\(path): \(text)") }

    func allowOnly(_ names: [String]) throws {
        for member in json.members ?? [] where !(names + ["type", "timeoutSeconds"]).contains(member.name) {
            throw error("unknown setting \(member.name)")
        }
    }

    func text(_ name: String) throws -> String {
        guard let text = json[name]?.string, !text.isEmpty else { throw error("\(name) must be set to a string") }
        return text
    }

    func textIfAny(_ name: String) throws -> String? { json[name] == nil ? nil : try text(name) }

    /// The content of the file that a setting names.
    func secret(_ name: String) throws -> String {
        let file = try text(name)
        let contents = try FileSystem.readWithMode(file)
        guard contents.mode & 0o007 == 0 else { throw IssuerError("\(file) is accessible to all users; run: chmod 600 \(file)") }
        return String(decoding: contents.bytes, as: UTF8.self).filter { !$0.isWhitespace }
    }

    /// Three certificates must fit into the time that `CertificateProvisioner` gives the step.
    func timeoutSeconds() throws -> Int {
        guard let value = json["timeoutSeconds"] else { return 20 }
        guard let seconds = value.int64, (1...30).contains(seconds) else { throw error("timeoutSeconds must be between 1 and 30") }
        return Int(seconds)
    }
}
