// Clusters that share a client CA accept each other's client certificates, so a revocation must include those that the others have issued.

import Advice
import AgentProtocol
import Crypto
import IO
import Inventory
import Linux
import Operations
import Rules

struct SharedClientCA {
    /// What the other clusters in this machine's state directory have issued from the CA.
    private(set) var certificates: [AgentPB.IssuedCertificate] = []
    /// For each cluster whose certificates may be incomplete, the reason and what to do.
    private(set) var gaps: [String] = []

    init(_ session: OperatorSession) async throws(OperationError) {
        let directory = session.command.directory
        let base = FileSystem.parent(of: directory.root)
        let own: Set<[UInt8]>
        let names: [String]
        do {
            own = try Self.clientCAs(directory)
            names = own.isEmpty ? [] : try FileSystem.names(in: base).sorted()
        } catch { throw OperationError(error) }
        for name in names where "\(base)/\(name)" != directory.root {
            do {
                guard try FileSystem.isDirectory("\(base)/\(name)") else { continue }
                let other = try StateDirectory(base, cluster: name, uid: nil)
                if try !Self.clientCAs(other).isDisjoint(with: own) { try await add(other, session) }
            } catch {
                gaps.append(
                    "certificates from the cluster in \(base)/\(name) may be MISSED: \(OperationError(error).text)\nRepeat this command "
                        + "when \(Remedy.show(.status)) works for that cluster. If it no longer exists, move that directory elsewhere.")
            }
        }
        var seen: Set<String> = []
        certificates = certificates.filter { $0.ca == CAKind.client.rawValue && seen.insert($0.serial).inserted }
    }

    private static func clientCAs(_ directory: StateDirectory) throws -> Set<[UInt8]> {
        let path = directory.client + "/ca.crt"
        return try FileSystem.exists(path) ? Set(Certificate.load(path).map(\.fingerprint)) : []
    }

    /// Asks that cluster's hosts, because a colleague may have issued certificates since this machine stored its record.
    private mutating func add(_ other: StateDirectory, _ session: OperatorSession) async throws {
        certificates += try IssuedCertificateIndex(other.pki + "/issued").all(now: 0)
        guard let stored = try other.knownRecord() else {
            if ClusterCAs.areOnThisMachine(other), try !other.isInherited() { return }
            throw OperationError(text: "this machine has not fetched its record yet")
        }
        certificates += stored.issued + stored.revoked
        let view = try await session.observe(other, stored)
        certificates += (view.record?.issued ?? []) + (view.record?.revoked ?? [])
        // A decommissioned cluster issues nothing.
        guard view.record?.membership != nil, !view.hasRecordsOfMajority else { return }
        throw OperationError(text: "most of its voters' hosts are unreachable, or do not accept this machine")
    }
}
