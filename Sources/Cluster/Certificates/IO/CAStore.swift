// The CAs of one role on the operator's machine, including those of a rotation in progress:
//
//     peer-ca.crt           issues certificates now
//     peer-ca.next.crt      takes over once every host trusts it
//     peer-ca.former.crt    the previous CA, trusted until no certificate depends on it
//     peer-ca.inherited.crt older CAs that hosts may still need, because another machine left their rotation unfinished
//     client-ca.bridge.crt  the current CA cross-signed by the previous one, and so on, for clients that trust only an earlier one
//     client-ca.unused.crt  the previous CA again, once no member presents a certificate from it
//     agent-ca.backups.crt  earlier agent CAs, which only verify the backups from their time
//     retired/              CAs that are no longer trusted, with their keys
//
// Each CA has a .key file, unless its key was lost. Two files cannot be renamed atomically, so `init` completes an interrupted promotion.

import Crypto
import Glibc
import Linux
import Primitives
import Rules

package struct CAStore: Sendable {
    private static let crossCertificatesMax = 4

    private let directory: String
    private let name: String
    private let role: CAKind
    private let files: PKIFileSystem

    package private(set) var current: Certificate
    package private(set) var next: Certificate?
    package private(set) var previous: Certificate?
    package private(set) var inherited: [Certificate] = []
    /// Appended to the certificates that the current CA issues; empty if there is none.
    package private(set) var crossCertificate: [UInt8] = []

    /// `directory` contains the CA of this role.
    package init(_ directory: String, _ role: CAKind, on disk: any Disk = LinuxDisk()) throws(PKIError) {
        files = disk.pki
        self.directory = directory
        self.role = role
        name = "\(role.rawValue)-ca"
        try Self.finishRenames(directory, name, files)
        current = try files.certificates("\(directory)/\(name).crt")[0]
        try reload()
    }

    private mutating func reload() throws(PKIError) {
        func certificate(_ place: String) throws(PKIError) -> Certificate? {
            try files.exists(path(place, "crt")) ? files.certificates(path(place, "crt"))[0] : nil
        }
        current = try files.certificates(path("", "crt"))[0]
        next = try certificate(".next")
        previous = try certificate(".former")
        inherited = try files.exists(path(".inherited", "crt")) ? files.certificates(path(".inherited", "crt")) : []
        crossCertificate = try files.readIfExists(path(".bridge", "crt")) ?? []
    }

    private func path(_ place: String, _ ending: String) -> String { "\(directory)/\(name)\(place).\(ending)" }

    // MARK: Reading

    package var names: CARotation.LocalCAs {
        var names = CARotation.LocalCAs(current: current.commonName, next: next?.commonName, former: previous?.commonName)
        names.inherited = inherited.map(\.commonName)
        return names
    }

    /// The current CA with its key. Nil if the key was lost (`covey host enroll --reclaim`); such a CA can only be rotated away.
    package func issuer() throws(PKIError) -> CertificateAuthority? {
        guard try files.exists(path("", "key")) else { return nil }
        return try CertificateAuthority(certificate: current, key: try files.key(path("", "key"), mustBePrivate: true))
    }

    /// The CAs of this role that were rotated away.
    package func retired() throws(PKIError) -> [Certificate] {
        try files.names(in: directory + "/retired").filter { $0.hasPrefix(name + "-") && $0.hasSuffix(".crt") }.map {
            file throws(PKIError) in
            try files.certificates("\(directory)/retired/\(file)")[0]
        }
    }

    package func backupCAs() throws(PKIError) -> [Certificate] {
        try files.exists(path(".backups", "crt")) ? files.certificates(path(".backups", "crt")) : []
    }

    private func setBackupCAs(_ cas: [Certificate]) throws(PKIError) {
        guard !cas.isEmpty else { return try files.remove(path(".backups", "crt")) }
        try files.write(cas.flatMap(\.pem), to: path(".backups", "crt"), mode: 0o644)
    }

    package var all: [Certificate] { [current, next, previous].compactMap { $0 } + inherited }

    /// The CAs that must be trusted now.
    package var bundle: [UInt8] { all.flatMap(\.pem) }

    /// The CAs that a client needs to verify the members. It keeps that file for years, so a CA is left out as soon as possible.
    func bundleForClients() throws(PKIError) -> [UInt8] {
        guard let previous, try files.readIfExists(path(".unused", "crt")) == previous.pem else { return bundle }
        return current.pem + (next?.pem ?? [])
    }

    /// The bundle with only these CAs.
    package func bundle(of names: [String]) -> [UInt8] { all.filter { names.contains($0.commonName) }.flatMap(\.pem) }

    /// The name of the CA with this fingerprint, or the fingerprint itself if it is unknown.
    package func name(of fingerprint: String) -> String {
        all.first { Hexadecimal.encode($0.fingerprint) == fingerprint }?.commonName ?? fingerprint
    }

    /// The serial numbers of the operators' and applications' certificates that the previous CA had issued when it was replaced.
    package func previousOperatorSerials() throws(PKIError) -> Set<String> {
        // A missing file means that there were none.
        let bytes = try files.readIfExists(path(".former", "operators")) ?? []
        return Set(String(decoding: bytes, as: UTF8.self).split(separator: "\n").map(String.init))
    }

    // MARK: Rotating

    /// Creates a new CA, which does not issue certificates yet.
    package mutating func createNext(now: Int64, seconds: Int64) throws(PKIError) {
        let made = try CertificateAuthority.root(
            role, name: CARotation.successor(of: current.commonName), organizations: current.organizations, uid: current.clusterUID,
            now: now, seconds: seconds)
        try files.write(made.key.pem, to: path(".next", "key"), mode: 0o600)
        try files.write(made.certificate.pem, to: path(".next", "crt"), mode: 0o644)
        try reload()
    }

    /// The newest first.
    func crossCertificates(validAt now: Int64) throws(PKIError) -> [Certificate] {
        try crossCertificate.isEmpty ? [] : Certificate.chain(pem: crossCertificate).filter { $0.notAfter > now }
    }

    /// The CA to which the next rotation leaves no chain of cross-certificates; nil if it drops none.
    func oldestBridgedCA(now: Int64) throws(PKIError) -> String? {
        let valid = try crossCertificates(validAt: now)
        return valid.count < Self.crossCertificatesMax ? nil : valid.last.map { DistinguishedName.common($0.issuer) }
    }

    /// Makes the next CA the current one. `isBridged` is false if the old key may have been stolen. `operators` are the serial numbers
    /// of the operators' certificates that the old CA issued.
    package mutating func promoteNext(isBridged: Bool, operators: [String], now: Int64) throws(PKIError) {
        guard let next else { throw .library(what: path(".next", "crt"), reason: "does not exist: no new CA was created") }
        let old = try issuer()
        if let old, isBridged, role != .peer, current.notAfter > now {
            var profile = CertificateTemplate(
                commonName: next.commonName, organizations: next.organizations, usages: [], isCA: true, now: now, validitySeconds: 0)
            profile.units = next.units
            profile.backdate(for: role)
            profile.notAfter = min(current.notAfter, next.notAfter)
            let key = try files.key(path(".next", "key"), mustBePrivate: true)
            // An API server keeps the CAs that it has read at its start, however many rotations ago that was.
            let earlier = role == .client && !crossCertificate.isEmpty ? try Certificate.chain(pem: crossCertificate) : []
            let kept = earlier.filter { $0.subject != next.subject && $0.notAfter > now }.prefix(Self.crossCertificatesMax - 1)
            try files.write(try old.issue(profile, for: key).pem + kept.flatMap(\.pem), to: path(".bridge", "crt"), mode: 0o644)
        } else {
            try files.remove(path(".bridge", "crt"))
        }
        if role == .agent { try setBackupCAs(isBridged ? backupCAs().filter { $0.pem != current.pem } + [current] : []) }
        try files.write(Array(operators.joined(separator: "\n").utf8), to: path(".former", "operators"), mode: 0o600)
        if let old {
            try files.write(old.key.pem, to: path(".former", "key"), mode: 0o600)
        } else {
            try files.remove(path(".former", "key"))
        }
        try files.write(current.pem, to: path(".former", "crt"), mode: 0o644)
        try Self.finishRenames(directory, name, files)
        try reload()
    }

    /// Records that all members present certificates from the current CA.
    func markPreviousAsUnused() throws(PKIError) {
        if let previous { try files.write(previous.pem, to: path(".unused", "crt"), mode: 0o644) }
    }

    /// Stops trusting the previous CA. Its files are kept for audits.
    package mutating func retirePrevious() throws(PKIError) {
        guard let previous else { return }
        try archive(previous, from: ".former")
        try files.remove(path(".former", "crt"))
        try files.remove(path(".former", "operators"))
        try files.remove(path(".unused", "crt"))
        try reload()
    }

    /// Retires all CAs in favour of one that another machine has put into effect. Its key is here only if it is the next CA.
    /// `older` are the CAs that hosts may still depend on.
    package mutating func retireAll(for successor: [UInt8], inheriting older: [Certificate], now: Int64) throws(PKIError) {
        try retirePrevious()
        if next?.pem == successor { return try promoteNext(isBridged: false, operators: [], now: now) }
        try setInherited(older)
        try files.remove(path(".bridge", "crt"))
        try archive(current, from: "")
        if let next {
            // Without its key, the certificate would look like an interrupted promotion, so it is removed first.
            try files.remove(path(".next", "crt"))
            try archive(next, from: ".next")
        }
        try files.write(successor, to: path("", "crt"), mode: 0o644)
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
            try files.remove(path(".inherited", "crt"))
        } else {
            try files.write(cas.flatMap(\.pem), to: path(".inherited", "crt"), mode: 0o644)
        }
        try reload()
    }

    func archiveCopyOfCurrent() throws(PKIError) { try copyToArchive(current, from: "") }

    /// Copies the certificate to retired/, and moves its key there.
    private func archive(_ ca: Certificate, from place: String) throws(PKIError) {
        try copyToArchive(ca, from: place)
        try files.remove(path(place, "key"))
    }

    private func copyToArchive(_ ca: Certificate, from place: String) throws(PKIError) {
        try files.makeDirectories("\(directory)/retired")
        let kept = "\(directory)/retired/\(name)-\(Hexadecimal.encode(ca.serial).prefix(16))"
        try files.write(ca.pem, to: kept + ".crt", mode: 0o644)
        if let key = try files.readIfExists(path(place, "key")) { try files.write(key, to: kept + ".key", mode: 0o600) }
    }

    // MARK: Crash recovery

    /// Completes an interrupted promotion. The previous CA's files are written before the next CA's are renamed, and the key is renamed
    /// before the certificate.
    private static func finishRenames(_ directory: String, _ name: String, _ files: PKIFileSystem) throws(PKIError) {
        let next = "\(directory)/\(name).next", current = "\(directory)/\(name)"
        guard try files.exists(next + ".crt") else { return }
        if try files.exists(next + ".key") {
            // A previous CA that is not a copy of the current one is left from an earlier rotation.
            guard try files.exists(current + ".former.crt"),
                try files.certificates(current + ".former.crt")[0].fingerprint == files.certificates(current + ".crt")[0].fingerprint
            else { return }
            try files.rename(next + ".key", to: current + ".key")
        }
        try files.rename(next + ".crt", to: current + ".crt")
    }
}
