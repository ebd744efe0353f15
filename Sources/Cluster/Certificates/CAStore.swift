// The CAs of one role on the operator's machine, including those of a rotation in progress:
//
//     peer-ca.crt           issues certificates now
//     peer-ca.next.crt      takes over once every host trusts it
//     peer-ca.former.crt    the previous CA, trusted until no certificate depends on it
//     peer-ca.inherited.crt older CAs that hosts may still need, because another machine left their rotation unfinished
//     client-ca.bridge.crt  the current CA cross-signed by the previous one, for clients that trust only that one
//     agent-ca.backups.crt  earlier agent CAs, which only verify the backups from their time
//     retired/              CAs that are no longer trusted, with their keys
//
// Each CA has a .key file, unless its key was lost. Two files cannot be renamed atomically, so `init` completes an interrupted promotion.

import Crypto
import Glibc
import Linux
import Planner
import Primitives

package struct CAStore: Sendable {
    private let directory: String
    private let name: String
    private let role: CAKind

    package private(set) var current: Certificate
    package private(set) var next: Certificate?
    package private(set) var previous: Certificate?
    package private(set) var inherited: [Certificate] = []
    /// Appended to the certificates that the current CA issues; empty if there is none.
    package private(set) var crossCertificate: [UInt8] = []

    /// `directory` contains the CA of this role.
    package init(_ directory: String, _ role: CAKind) throws(PKIError) {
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
        inherited = try PKIFileSystem.exists(path(".inherited", "crt")) ? Certificate.load(path(".inherited", "crt")) : []
        crossCertificate = try PKIFileSystem.readIfExists(path(".bridge", "crt")) ?? []
    }

    private static func certificate(_ path: String) throws(PKIError) -> Certificate { try Certificate.load(path)[0] }
    private func path(_ place: String, _ ending: String) -> String { "\(directory)/\(name)\(place).\(ending)" }

    // MARK: Reading

    package var names: CARotation.LocalCAs {
        var names = CARotation.LocalCAs(current: current.commonName, next: next?.commonName, former: previous?.commonName)
        names.inherited = inherited.map(\.commonName)
        return names
    }

    /// The current CA with its key. Nil if the key was lost (`covey enroll --reclaim`); such a CA can only be rotated away.
    package func issuer() throws(PKIError) -> CertificateAuthority? {
        guard try PKIFileSystem.exists(path("", "key")) else { return nil }
        return try CertificateAuthority(certificate: current, key: try PrivateKey.load(path("", "key"), mustBePrivate: true))
    }

    /// The CAs of this role that were rotated away.
    package func retired() throws(PKIError) -> [Certificate] {
        let files = try PKIFileSystem.perform { () throws(SystemError) in try FileSystem.namesIfExists(in: directory + "/retired") }
        return try files.filter { $0.hasPrefix(name + "-") && $0.hasSuffix(".crt") }.map { file throws(PKIError) in
            try Self.certificate("\(directory)/retired/\(file)")
        }
    }

    package func backupCAs() throws(PKIError) -> [Certificate] {
        try PKIFileSystem.exists(path(".backups", "crt")) ? Certificate.load(path(".backups", "crt")) : []
    }

    private func setBackupCAs(_ cas: [Certificate]) throws(PKIError) {
        guard !cas.isEmpty else { return try PKIFileSystem.remove(path(".backups", "crt")) }
        try PKIFileSystem.write(cas.flatMap(\.pem), to: path(".backups", "crt"), mode: 0o644)
    }

    private var all: [Certificate] { [current, next, previous].compactMap { $0 } + inherited }

    /// The CAs that must be trusted now.
    package var bundle: [UInt8] { all.flatMap(\.pem) }

    /// The bundle with only these CAs.
    package func bundle(of names: [String]) -> [UInt8] { all.filter { names.contains($0.commonName) }.flatMap(\.pem) }

    /// The name of the CA with this fingerprint, or the fingerprint itself if it is unknown.
    package func name(of fingerprint: String) -> String {
        all.first { Hexadecimal.encode($0.fingerprint) == fingerprint }?.commonName ?? fingerprint
    }

    /// The serial numbers of the operators' certificates that the previous CA had issued when it was replaced.
    package func previousOperatorSerials() throws(PKIError) -> Set<String> {
        // A missing file means that there were none.
        let bytes = try PKIFileSystem.readIfExists(path(".former", "operators")) ?? []
        return Set(String(decoding: bytes, as: UTF8.self).split(separator: "\n").map(String.init))
    }

    // MARK: Rotating

    /// Creates a new CA, which does not issue certificates yet.
    package mutating func createNext(now: Int64, seconds: Int64) throws(PKIError) {
        let made = try CertificateAuthority.root(
            role, name: CARotation.successor(of: current.commonName), organizations: current.organizations, uid: current.clusterUID,
            now: now, seconds: seconds)
        try PKIFileSystem.write(made.key.pem, to: path(".next", "key"), mode: 0o600)
        try PKIFileSystem.write(made.certificate.pem, to: path(".next", "crt"), mode: 0o644)
        try PKIFileSystem.syncParent(of: path(".next", "crt"))
        try reload()
    }

    /// Makes the next CA the current one. `isBridged` is false if the old key may have been stolen. `operators` are the serial numbers
    /// of the operators' certificates that the old CA issued.
    package mutating func promoteNext(isBridged: Bool, operators: [String], now: Int64) throws(PKIError) {
        guard let next else { throw .library(what: path(".next", "crt"), reason: "does not exist: no new CA was created") }
        let old = try issuer()
        if let old, isBridged, role != .peer {
            var profile = CertificateTemplate(
                commonName: next.commonName, organizations: next.organizations, usages: [], isCA: true, now: now, validitySeconds: 0)
            profile.units = next.units
            profile.backdate(for: role)
            profile.notAfter = min(current.notAfter, next.notAfter)
            let key = try PrivateKey.load(path(".next", "key"), mustBePrivate: true)
            try PKIFileSystem.write(try old.issue(profile, for: key).pem, to: path(".bridge", "crt"), mode: 0o644)
        } else {
            try PKIFileSystem.remove(path(".bridge", "crt"))
        }
        if role == .agent { try setBackupCAs(isBridged ? backupCAs().filter { $0.pem != current.pem } + [current] : []) }
        try PKIFileSystem.write(Array(operators.joined(separator: "\n").utf8), to: path(".former", "operators"), mode: 0o600)
        if let old {
            try PKIFileSystem.write(old.key.pem, to: path(".former", "key"), mode: 0o600)
        } else {
            try PKIFileSystem.remove(path(".former", "key"))
        }
        try PKIFileSystem.write(current.pem, to: path(".former", "crt"), mode: 0o644)
        try PKIFileSystem.syncParent(of: path(".former", "crt"))
        try Self.finishRenames(directory, name)
        try reload()
    }

    /// Stops trusting the previous CA. Its files are kept for audits.
    package mutating func retirePrevious() throws(PKIError) {
        guard let previous else { return }
        try archive(previous, from: ".former")
        try PKIFileSystem.remove(path(".former", "crt"))
        try PKIFileSystem.remove(path(".former", "operators"))
        try reload()
    }

    /// Retires all CAs in favour of one that another machine has put into effect. Its key is here only if it is the next CA.
    /// `older` are the CAs that hosts may still depend on.
    package mutating func retireAll(for successor: [UInt8], inheriting older: [Certificate], now: Int64) throws(PKIError) {
        try retirePrevious()
        if next?.pem == successor { return try promoteNext(isBridged: false, operators: [], now: now) }
        try setInherited(older)
        try PKIFileSystem.remove(path(".bridge", "crt"))
        try archive(current, from: "")
        if let next {
            // Without its key, the certificate would look like an interrupted promotion, so it is removed first.
            try PKIFileSystem.remove(path(".next", "crt"))
            try archive(next, from: ".next")
        }
        try PKIFileSystem.write(successor, to: path("", "crt"), mode: 0o644)
        try PKIFileSystem.syncParent(of: path("", "crt"))
        try reload()
    }

    /// Stops trusting those of the previous and the inherited CAs that have these fingerprints. Returns whether there were any.
    @discardableResult
    package mutating func distrust(_ fingerprints: [String]) throws(PKIError) -> Bool {
        func isListed(_ ca: Certificate) -> Bool { fingerprints.contains(Hexadecimal.encode(ca.fingerprint)) }
        let count = all.count
        if inherited.contains(where: isListed) { try setInherited(inherited.filter { !isListed($0) }) }
        if previous.map(isListed) == true { try retirePrevious() }
        return all.count < count
    }

    private mutating func setInherited(_ cas: [Certificate]) throws(PKIError) {
        if cas.isEmpty {
            try PKIFileSystem.remove(path(".inherited", "crt"))
        } else {
            try PKIFileSystem.write(cas.flatMap(\.pem), to: path(".inherited", "crt"), mode: 0o644)
        }
        try reload()
    }

    /// Copies the certificate to retired/, and moves its key there.
    private func archive(_ ca: Certificate, from place: String) throws(PKIError) {
        try PKIFileSystem.makeDirectories("\(directory)/retired")
        let kept = "\(directory)/retired/\(name)-\(Hexadecimal.encode(ca.serial).prefix(16))"
        try PKIFileSystem.write(ca.pem, to: kept + ".crt", mode: 0o644)
        if try PKIFileSystem.exists(path(place, "key")) { try Self.move(path(place, "key"), kept + ".key") }
    }

    // MARK: Crash recovery

    /// Completes an interrupted promotion. The previous CA's files are written before the next CA's are renamed, and the key is renamed
    /// before the certificate.
    private static func finishRenames(_ directory: String, _ name: String) throws(PKIError) {
        let next = "\(directory)/\(name).next", current = "\(directory)/\(name)"
        guard try PKIFileSystem.exists(next + ".crt") else { return }
        if try PKIFileSystem.exists(next + ".key") {
            // A previous CA that is not a copy of the current one is left from an earlier rotation.
            guard try PKIFileSystem.exists(current + ".former.crt"),
                try certificate(current + ".former.crt").fingerprint == certificate(current + ".crt").fingerprint
            else { return }
            try move(next + ".key", current + ".key")
        }
        try move(next + ".crt", current + ".crt")
    }

    private static func move(_ from: String, _ to: String) throws(PKIError) {
        try PKIFileSystem.rename(from, to: to)
        try PKIFileSystem.syncParent(of: to)
    }
}
