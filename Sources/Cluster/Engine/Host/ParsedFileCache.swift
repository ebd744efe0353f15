// Keeps the parsed form of files that every observation reads, and the results of checking them. That work would otherwise take most of an
// observation's time. The files are read on every call and compared byte by byte, so a result is never outdated.

import Crypto
import Inventory
import Linux

package final class ParsedFileCache {
    private var chains: [String: (bytes: [UInt8], value: [Certificate])] = [:]
    private var keys: [String: (bytes: [UInt8], value: PrivateKey)] = [:]
    private var inventories: [String: (bytes: [UInt8], value: Inventory)] = [:]

    private var checks: [String: (inputs: CheckInputs, problem: String?)] = [:]
    private let disk: any Disk

    private struct CheckInputs {
        var certificates: [Certificate]
        var key: PrivateKey?
        var names: [String]
        /// For each certificate, whether its validity has begun, and whether it has ended.
        var phases: [Bool]

        func matches(_ other: CheckInputs) -> Bool {
            certificates.elementsEqual(other.certificates, by: ===) && key === other.key && names == other.names && phases == other.phases
        }
    }

    init(_ disk: any Disk) { self.disk = disk }

    package func certificates(_ path: String) throws(PKIError) -> [Certificate] {
        let bytes = try disk.pki.read(path)
        if let known = chains[path], known.bytes == bytes { return known.value }
        let chain = try Certificate.chain(pem: bytes, source: path)
        chains[path] = (bytes, chain)
        return chain
    }

    func key(_ path: String, mustBePrivate: Bool = false) throws(PKIError) -> PrivateKey {
        let bytes = try disk.pki.keyBytes(path, mustBePrivate: mustBePrivate)
        if let known = keys[path], known.bytes == bytes { return known.value }
        let key = try PrivateKey(pem: bytes, source: path)
        keys[path] = (bytes, key)
        return key
    }

    /// Runs `check` unless it has already run with these inputs, which must come from this cache. It may depend on the time only through
    /// the certificates' validity.
    func problem<Failure: Error>(
        _ subject: String, _ certificates: [Certificate], _ key: PrivateKey?, names: [String], now: Int64,
        check: () throws(Failure) -> String?
    ) throws(Failure) -> String? {
        let phases = certificates.flatMap { [$0.notBefore <= now, $0.notAfter <= now] }
        let inputs = CheckInputs(certificates: certificates, key: key, names: names, phases: phases)
        if let known = checks[subject], known.inputs.matches(inputs) { return known.problem }
        let problem = try check()
        checks[subject] = (inputs, problem)
        return problem
    }

    /// `bytes` is the content of the file at `path`.
    func inventory(_ bytes: [UInt8], from path: String) throws(InventoryDocument.Failure) -> Inventory {
        if let known = inventories[path], known.bytes == bytes { return known.value }
        let inventory = try InventoryDocument(parsing: String(decoding: bytes, as: UTF8.self), name: path).inventory
        inventories[path] = (bytes, inventory)
        return inventory
    }
}
