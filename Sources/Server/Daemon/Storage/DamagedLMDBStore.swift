// A closed store in which `StoreVerifier` has found damage.

import Advice
import LMDB
import Linux
import Primitives
import Replica
import Systemd
import WAL

struct DamagedLMDBStore: DamagedStore {
    let directory: DataDirectory
    let findings: StoreDamageReport

    var summary: String { findings.summary }
    var members: [Bytes] { findings.members }
    var damagedRanges: [(from: Bytes, to: Bytes)]? { findings.otherDamage == nil ? findings.revisions.map(\.range) : nil }

    var advice: String {
        let rebuild =
            "if another member has intact data, start it, or rebuild this member (\(Remedy.rebuild(host: "HOST"))); "
            + "otherwise restore a backup (\(Remedy.restore), etcdutl snapshot restore)"
        guard findings.unacceptable == nil else { return rebuild }
        let accept = Remedy.offline(.acceptDamage, directory: directory.root)
        return rebuild + ", or stop this member and review the damaged keys with: \(accept)"
    }

    func revisions(from: Bytes, to: Bytes, bytesMax: Int) throws -> Bytes? {
        try RevisionRepair.revisions(in: directory.store, from: from, to: to, bytesMax: bytesMax)
    }

    func isRange(_ number: Int, repairedBy records: Bytes) -> Bool { findings.revisions[number].isRepaired(by: records) }

    func repair(with records: [Bytes]) throws {
        try RevisionRepair.write(records, into: directory.store)
        guard StoreVerifier.run(directory.store).isGood else { throw BootError.refused("the store is still damaged") }
    }

    func reportWaiting(_ status: String) {
        // Errors are ignored: systemd may be absent, and the message is also in the log.
        try? SystemdNotifier().status(status)
        try? SystemdNotifier().watchdog()
    }
}
