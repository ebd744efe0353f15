// A program that uses the cluster, the keys that it may use, and the connectors on its hosts (ADR 55).

import CLI
import Digest
import Primitives

package struct Application: Sendable, Equatable {
    package enum Kind: String, Sendable, CaseIterable {
        case generic, kubernetes, patroni

        /// Patroni uses the JSON gateway, where a certificate names no user, and must not have a common name.
        package var usesPassword: Bool { self == .patroni }
    }

    package struct Connector: Sendable, Equatable {
        package var name: String
        package var entry: ConnectorEntry
    }

    package var name: String
    package var kind: Kind
    package var readPrefixes: [String]
    /// These may be read as well.
    package var writePrefixes: [String]
    /// Of its connectors' certificates, in seconds; nil for that of the CA.
    package var lifetime: Int64?
    package var connectors: [Connector]

    init(_ member: ResolvedSetting.Member) {
        name = member.name
        kind = member.value.choice("kind")
        readPrefixes = member.value.texts("read")
        writePrefixes = member.value.texts("write")
        if kind == .kubernetes, writePrefixes.isEmpty { writePrefixes = ["/registry/"] }
        lifetime = member.value.integerIfAny("lifetime").map { $0 / GoDuration.second }
        connectors = (member.value.find("connectors")?.members ?? []).compactMap { one in
            ConnectorEntry(one.value.shown).map { Connector(name: one.name, entry: $0) }
        }
    }

    private static let prefix = StringValidationRule(
        "prefix", allowed: "printable characters without blanks, at most 256; * stands for all keys", pattern: "^[!-~]{1,256}$"
    ) { text in (1...256).contains(text.utf8.count) && text.utf8.allSatisfy { (0x21...0x7e).contains($0) } }

    private static let entry = StringValidationRule("entry", allowed: "the text that `covey connect` prints", pattern: "^v1:") {
        ConnectorEntry($0) != nil
    }

    static let schema: [SettingDefinition] = [
        SettingDefinition(
            "kind", .choice(Kind.allCases.map(\.rawValue)), default: "generic",
            "Decides its credential, and how its configuration is printed."
        ),
        SettingDefinition(
            "write", .list(.text(prefix), countMax: 32), follows: "/registry/, for Kubernetes",
            "The key prefixes that it may read and write."),
        SettingDefinition("read", .list(.text(prefix), countMax: 32), "The key prefixes that it may only read."),
        SettingDefinition(
            "connectors", .table(key: .name, .text(entry), count: 0...32),
            "The connectors that may act as this application, by the names of their hosts. Deleting one ends its access."),
        SettingDefinition(
            "lifetime", .duration(DurationText.day...3_650 * DurationText.day), follows: "until the client CA expires",
            "How long the certificates of its connectors are valid. `covey apply` renews them after two thirds of that."),
    ]
}

/// What the inventory lists of a connector. None of it is secret.
package struct ConnectorEntry: Sendable, Equatable {
    private static let version = "v1:"
    /// The DER that precedes the point in the SubjectPublicKeyInfo of a P-256 key (RFC 5480).
    private static let keyHeader = Hexadecimal.decode("3059301306072a8648ce3d020106082a8648ce3d030107034200") ?? []
    private static let pointBytes = 65
    private static let pinBytes = 16
    private static let hashBytes = 60

    private let bytes: [UInt8]

    package init?(_ text: String) {
        guard text.hasPrefix(Self.version), let bytes = Base64.decode(text.dropFirst(Self.version.count).utf8),
            case let loginBytes = bytes.count - Self.pointBytes - Self.pinBytes, loginBytes == 0 || loginBytes > Self.hashBytes
        else { return nil }
        self.bytes = bytes
    }

    /// Nil unless the key is a P-256 key.
    package init?(publicKeyPEM: [UInt8], caFingerprint: [UInt8], passwordHash: String, application: String) {
        let body = publicKeyPEM.split(separator: 0x0a).filter { $0.first != 0x2d }.joined()
        guard let der = Base64.decode(body), der.starts(with: Self.keyHeader) else { return nil }
        let login = passwordHash.isEmpty ? [] : Array((passwordHash + application).utf8)
        self.init(Self.version + Base64.encode(Array(der.dropFirst(Self.keyHeader.count)) + caFingerprint.prefix(Self.pinBytes) + login))
    }

    package var text: String { Self.version + Base64.encode(bytes) }
    package var id: String { Hexadecimal.encode(Array(SHA256Digest.hash(bytes).prefix(16))) }

    package var publicKeyPEM: [UInt8] {
        let body = Base64.encode(Self.keyHeader + bytes.prefix(Self.pointBytes))
        return Array("-----BEGIN PUBLIC KEY-----\n\(body.prefix(64))\n\(body.dropFirst(64))\n-----END PUBLIC KEY-----\n".utf8)
    }

    private var login: ArraySlice<UInt8> { bytes.dropFirst(Self.pointBytes + Self.pinBytes) }
    /// Empty if the connector has no password.
    package var passwordHash: String { String(decoding: login.prefix(Self.hashBytes), as: UTF8.self) }
    /// With a password, the application's name is a part of the user's in its configuration. Otherwise any name works, and this is nil.
    var application: String? { login.isEmpty ? nil : String(decoding: login.dropFirst(Self.hashBytes), as: UTF8.self) }

    /// Whether this is the CA that the connector was shown when it was installed.
    package func trusts(caFingerprint: [UInt8]) -> Bool {
        caFingerprint.starts(with: bytes.dropFirst(Self.pointBytes).prefix(Self.pinBytes))
    }
}

extension Inventory {
    /// Each connector has a certificate in the cluster record, which agents exchange in messages of a limited size.
    private static let connectorsMax = 48

    func applicationProblems() -> [InventoryProblem] {
        var found: [InventoryProblem] = []
        var owners: [[UInt8]: String] = [:]
        func report(_ path: String, _ what: String, _ remedy: String) {
            found.append(InventoryProblem(.error, at: place(path), path, what, remedy: remedy))
        }
        for application in applications {
            let path = "spec.applications.\(application.name)"
            if application.name == "root" { report(path, "root is etcd's administrator", "choose another name") }
            if engine != .covey, hosts.contains(where: { $0.name == application.name }) {
                report(path, "etcd's JSON gateway lets any client act as the user that is named like its host", "choose another name")
            }
            if application.writePrefixes.isEmpty, application.readPrefixes.isEmpty || application.kind == .patroni {
                let example = application.kind == .patroni ? "/service/SCOPE/, with Patroni's namespace and scope" : "/\(application.name)/"
                report(path, "lists no keys that it may write", "add write: [PREFIX], such as \(example)")
            }
            for (key, prefixes) in [("read", application.readPrefixes), ("write", application.writePrefixes)] {
                guard let pattern = prefixes.first(where: { $0 != "*" && $0.hasSuffix("*") }) else { continue }
                report("\(path).\(key)", "\(pattern) would match only keys with that asterisk", "write the prefix \(pattern.dropLast())")
            }
            if !application.connectors.isEmpty, clientCA.isNone || clientCA.externalDirectory != nil {
                let advice = "configure the application by hand, or see the end of docs/how-to/applications.md"
                report(path + ".connectors", "Covey has no client CA that could certify them", advice)
            }
            for connector in application.connectors {
                let own = "\(path).connectors.\(connector.name)"
                if connector.entry.passwordHash.isEmpty == application.kind.usesPassword {
                    report(own, "was made for another kind of application", "connect that host again, with --kind \(application.kind)")
                } else if let other = connector.entry.application, other != application.name {
                    let name = ValidatedName(other)?.description ?? "another name"
                    report(own, "logs in as a user of \(name)", "list it under \(name), or connect that host again as \(application.name)")
                }
                if let first = owners.updateValue(own, forKey: connector.entry.publicKeyPEM) {
                    report(own, "has the same key as \(first)", "each host and application needs a connector of its own")
                }
            }
        }
        if owners.count > Self.connectorsMax {
            report("spec.applications", "has more than \(Self.connectorsMax) connectors", "give the other hosts certificates by hand")
        }
        if !applications.isEmpty, !enablesAuthentication {
            let what = "without authentication, every application may use all keys"
            found.append(
                InventoryProblem(.warning, at: place("spec.applications"), "spec.applications", what, remedy: "set spec.auth.enabled: true")
            )
        }
        return found
    }
}
