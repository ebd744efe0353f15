// The authorities of one role on the operator's machine, also while one replaces another:
//
//     peer-ca.crt         certifies now
//     peer-ca.next.crt    is to be trusted by everybody, then takes over
//     peer-ca.former.crt  certified before, and is trusted until nobody rests on it
//     client-ca.bridge.crt  the present one, certified by the one before: whoever trusts only that one accepts what it certifies
//     retired/            what was taken out of trust, with its key, readable by this user only
//
// Each has its .key. Two files cannot be renamed at once, so `init` completes what a crash left in between. There is thus always
// one issuing authority with the right key.

import Crypto
import Glibc
import Linux
import Planner
import Primitives

package struct CAStore: Sendable {
    private let directory: String
    private let name: String
    private let role: IntermediateCAKind

    package private(set) var current: Certificate
    package private(set) var next: Certificate?
    package private(set) var previous: Certificate?
    /// Appended to each certificate that is shown to outsiders; empty when there is none.
    package private(set) var crossCertificate: [UInt8] = []

    /// `directory` contains the CA of this role.
    package init(_ directory: String, _ role: IntermediateCAKind) throws(PKIError) {
        self.directory = directory
        self.role = role
        name = "\(role.rawValue)-ca"
        try Self.finishRenames(directory, name)
        current = try Self.certificate("\(directory)/\(name).crt")
        try reload()
    }

    private mutating func reload() throws(PKIError) {
        func certificate(_ place: String) throws(PKIError) -> Certificate? {
            try PKIFileSystem.exists(path(place, "crt")) ? Self.certificate(path(place, "crt")) : nil
        }
        current = try Self.certificate(path("", "crt"))
        next = try certificate(".next")
        previous = try certificate(".former")
        crossCertificate = try PKIFileSystem.readIfExists(path(".bridge", "crt")) ?? []
    }

    private static func certificate(_ path: String) throws(PKIError) -> Certificate { try Certificate.load(path)[0] }
    private func path(_ place: String, _ ending: String) -> String { "\(directory)/\(name)\(place).\(ending)" }

    // MARK: What there is

    package var names: CARotation.LocalCAs {
        CARotation.LocalCAs(current: current.commonName, next: next?.commonName, former: previous?.commonName)
    }

    private var all: [Certificate] { [current, next, previous].compactMap { $0 } }

    /// The authorities that everybody should trust now.
    package var bundle: [UInt8] { all.flatMap(\.pem) }

    /// The bundle with only these authorities.
    package func bundle(of names: [String]) -> [UInt8] { all.filter { names.contains($0.commonName) }.flatMap(\.pem) }

    /// The name of the authority with this fingerprint, or the fingerprint itself when it is unknown.
    package func name(of fingerprint: String) -> String {
        all.first { Hexadecimal.encode($0.fingerprint) == fingerprint }?.commonName ?? fingerprint
    }

    /// The serial numbers of the operators' certificates that the former authority had issued when it was replaced.
    package func previousOperatorSerials() throws(PKIError) -> Set<String> {
        // A missing file means that there were none.
        let bytes = try PKIFileSystem.readIfExists(path(".former", "operators")) ?? []
        return Set(String(decoding: bytes, as: UTF8.self).split(separator: "\n").map(String.init))
    }

    // MARK: What becomes of it

    /// Creates a new authority, which does not issue certificates yet.
    package mutating func createNext(now: Int64, seconds: Int64) throws(PKIError) {
        let made = try CertificateAuthority.create(
            name: CARotation.successor(of: current.commonName), organizations: current.organizations, now: now, validitySeconds: seconds)
        try PKIFileSystem.write(made.key.pem, to: path(".next", "key"), mode: 0o600)
        try PKIFileSystem.write(made.certificate.pem, to: path(".next", "crt"), mode: 0o644)
        try PKIFileSystem.syncParent(of: path(".next", "crt"))
        try reload()
    }

    /// From now on the next authority issues certificates. `isBridged`: false when the old key may have been stolen. `operators`:
    /// the serial numbers of the operators' certificates that the old authority issued.
    package mutating func promoteNext(isBridged: Bool, operators: [String], now: Int64) throws(PKIError) {
        guard let next else { throw .library(what: path(".next", "crt"), reason: "does not exist: no new CA was created") }
        let old = try CertificateAuthority(certificate: current, key: try PrivateKey.load(path("", "key"), mustBePrivate: true))
        if isBridged && role != .peer {
            var profile = CertificateTemplate(
                commonName: next.commonName, organizations: next.organizations, usages: [], isCA: true, now: now, validitySeconds: 0)
            profile.notAfter = min(current.notAfter, next.notAfter)
            let key = try PrivateKey.load(path(".next", "key"), mustBePrivate: true)
            try PKIFileSystem.write(try old.issue(profile, for: key).pem, to: path(".bridge", "crt"), mode: 0o644)
        } else {
            try PKIFileSystem.remove(path(".bridge", "crt"))
        }
        try PKIFileSystem.write(Array(operators.joined(separator: "\n").utf8), to: path(".former", "operators"), mode: 0o600)
        try PKIFileSystem.write(old.key.pem, to: path(".former", "key"), mode: 0o600)
        try PKIFileSystem.write(old.certificate.pem, to: path(".former", "crt"), mode: 0o644)
        try PKIFileSystem.syncParent(of: path(".former", "crt"))
        try Self.finishRenames(directory, name)
        try reload()
    }

    /// Nobody trusts the former authority any more. It is kept, because somebody may have to look up what it certified.
    package mutating func retirePrevious() throws(PKIError) {
        guard let previous else { return }
        let place = "\(directory)/retired"
        try PKIFileSystem.makeDirectories(place)
        let kept = "\(place)/\(name)-\(Hexadecimal.encode(previous.serial).prefix(16))"
        if try PKIFileSystem.exists(path(".former", "key")) { try Self.move(path(".former", "key"), kept + ".key") }
        try Self.move(path(".former", "crt"), kept + ".crt")
        try PKIFileSystem.remove(path(".former", "operators"))
        try reload()
    }

    // MARK: After a crash

    /// Completes an interrupted takeover. The former authority's files are written before the next one's are moved, and keys come
    /// before certificates. So if both exist, the move had begun.
    private static func finishRenames(_ directory: String, _ name: String) throws(PKIError) {
        let next = "\(directory)/\(name).next", current = "\(directory)/\(name)"
        guard try PKIFileSystem.exists(next + ".crt") else { return }
        if try PKIFileSystem.exists(next + ".key") {
            guard try PKIFileSystem.exists(current + ".former.crt") else { return }
            try move(next + ".key", current + ".key")
        }
        try move(next + ".crt", current + ".crt")
    }

    private static func move(_ from: String, _ to: String) throws(PKIError) {
        try PKIFileSystem.rename(from, to: to)
        try PKIFileSystem.syncParent(of: to)
    }
}
