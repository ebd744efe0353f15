// Everything about a cluster that only the operator's machine has, in one file sealed for chosen people: the authorities with their
// keys, also during a rotation, and the records of issued and revoked certificates. `covey ca export` writes it, and every backup
// contains it.
//
//     ca/agent-ca.crt, ca/agent-ca.key, ..., ca/issued
//
// Authorities that are no longer trusted are not included.

import BackupModel
import Certificates
import Crypto
import Glibc
import Linux
import Operations
import Primitives

struct CAArchive {
    private let files: [OperatorBundleFile]

    // MARK: Writing

    static func files(of directory: StateDirectory) throws(PKIError) -> [OperatorBundleFile] {
        var files: [OperatorBundleFile] = []
        for name in try PKIFileSystem.perform({ () throws(SystemError) in try FileSystem.namesIfExists(in: directory.pki) })
        where name.hasSuffix(".crt") || name.hasSuffix(".key") || isIndexFile(name) {
            files.append(OperatorBundleFile(OperatorBundleFile.caDirectory + name, try PKIFileSystem.read("\(directory.pki)/\(name)")))
        }
        return files
    }

    private static func isIndexFile(_ name: String) -> Bool { name == "issued" || name == "revoked" || name.hasSuffix(".operators") }

    static func encrypted(_ files: [OperatorBundleFile], to recipients: [AgeRecipient]) -> [UInt8] {
        let archive = OperatorBundleFile.write(files, at: BackupTimestamp(nanoseconds: Int64(Clock.wall())))
        let encryptor = AgeEncryptor(to: recipients)
        var ciphertext: [UInt8] = []
        encryptor.encrypt(archive.rawSpan, into: &ciphertext)
        encryptor.finish(into: &ciphertext)
        return ciphertext
    }

    // MARK: Reading

    init(encrypted ciphertext: [UInt8], _ identities: [AgeIdentity], source: String) throws(PKIError) {
        var archive: [UInt8] = []
        do throws(AgeError) {
            let decryptor = AgeDecryptor(identities)
            try decryptor.decrypt(ciphertext.rawSpan, into: &archive)
            try decryptor.finish(into: &archive)
        } catch { throw .library(what: source, reason: error.description) }
        guard let files = OperatorBundleFile.read(archive), let read = CAArchive(files) else {
            throw .library(what: source, reason: "contains no CAs")
        }
        self = read
    }

    /// Finds the authorities among the files of a backup; nil when there are none.
    init?(_ files: [OperatorBundleFile]) {
        let directory = OperatorBundleFile.caDirectory
        guard files.contains(where: { $0.name == directory + "agent-ca.key" }) else { return nil }
        // Only files directly in the folder are taken, so that no name can lead elsewhere.
        self.files = files.filter { $0.name.hasPrefix(directory) && !$0.name.dropFirst(directory.utf8.count).contains("/") }
    }

    /// Places either everything or nothing, because the folder gets its final name last.
    func install(in directory: StateDirectory, of cluster: String) throws(PKIError) {
        guard try !PKIFileSystem.exists(directory.pki) else {
            throw .library(what: directory.pki, reason: "already exists, and CAs are never overwritten; move it aside if it is not needed")
        }
        let place = "\(directory.pki).\(Hexadecimal.encode(SecureRandom.bytes(4)))"
        defer { bestEffort { try FileSystem.removeFlatDirectory(place) } }
        try directory.create()
        try PKIFileSystem.makeDirectories(place)
        for file in files {
            let isPublic = file.name.hasSuffix(".crt")
            let name = file.name.dropFirst(OperatorBundleFile.caDirectory.utf8.count)
            try PKIFileSystem.write(file.bytes, to: "\(place)/\(name)", mode: isPublic ? 0o644 : 0o600)
        }
        let ca = try CertificateAuthority(
            certificate: Certificate.load(place + "/agent-ca.crt")[0], key: PrivateKey.load(place + "/agent-ca.key", mustBePrivate: true))
        guard ca.certificate.organizations == [cluster] else {
            throw .library(what: ca.certificate.subject, reason: "does not belong to cluster \(cluster)")
        }
        try PKIFileSystem.rename(place, to: directory.pki)
        try PKIFileSystem.syncParent(of: directory.pki)
    }
}
