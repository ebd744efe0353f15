// What a simulated host has on its disk, and keeps in a crash.

import Formats
import MVCC
import Primitives
import Replica
import StateMachine

struct SimulatedDisk {
    /// What the synced part of the WAL contains, for the checks.
    struct DurableLog {
        var term: Term = 0
        var snapshotIndex: LogIndex = 0
        /// The term of each entry, from index 1.
        var terms: [Term] = []

        func holds(_ index: LogIndex, _ term: Term) -> Bool {
            index <= snapshotIndex || index <= terms.count && terms[Int(index) - 1] == term
        }

        mutating func addEntry(_ index: LogIndex, _ term: Term) {
            if index > terms.count + 1 { FailureReporter.fail("the WAL got entry \(index) after a gap") }
            terms.replaceSubrange((Int(index) - 1)..., with: CollectionOfOne(term))
        }

        mutating func addSnapshot(_ index: LogIndex, _ term: Term) {
            if !holds(index, term) { terms = Array(repeating: term, count: Int(index)) }
            snapshotIndex = max(snapshotIndex, index)
        }
    }

    /// One segment in etcd's format. Released entries stay in it, but a start must not need them.
    var wal: Bytes = []
    var releasedThrough: LogIndex = 0
    var durable = DurableLog()
    var snapFiles: [SnapFile] = []
    var store: InMemoryStore?
    /// Received snapshots by path. They are never modified.
    var databases: [String: InMemoryStore] = [:]
    var fence: Term?
    var peerWatermarks: [[UInt64]] = []
    /// The revision record that does not match its checksum, and whether the page around it is damaged too.
    var damage: (key: Bytes, isStructural: Bool)?

    func copy() -> SimulatedDisk {
        var copy = self
        copy.store = store?.crashed()
        return copy
    }

    mutating func flipBit(using random: inout SeededRandom) {
        var records: [(Bytes, Bytes)] = []
        store?.view().scan(.key, from: [], to: nil) { key, value in
            records.append((Bytes(key), Bytes(value)))
            return true
        }
        guard damage == nil, case (let key, var value)? = records.randomElement(using: &random) else { return }
        value[value.count - 1] ^= 1 << Int.random(in: 0..<7, using: &random)
        overwrite(.key, key, value)
        damage = (key, random.chance(1, in: 3))
    }

    mutating func loseIndex() {
        guard let index = store.map({ StateMachine.appliedIndex(in: $0.view()) }), index > durable.snapshotIndex else { return }
        overwrite(.meta, Bytes("consistent_index".utf8), bigEndian(index - 1))
    }

    mutating func overwrite(_ table: StoreTable, _ key: Bytes, _ value: Bytes) {
        var batch = StoreBatch(number: 1)
        batch.put(table, key, value)
        store = store?.crashed(keepingIndex: false)
        store?.submit(batch)
    }
}

/// One record is damaged at a time, so a list of records is just that record's value.
struct SimulatedDamagedStore: DamagedStore {
    let storage: SimulatedStorage
    let summary = "a flipped bit"
    let advice = "wait"

    var members: [Bytes] {
        var records: [Bytes] = []
        storage.host.disk.store?.view().scan(.members, from: [], to: nil) { _, value in
            records.append(Bytes(value))
            return true
        }
        return damagedRanges == nil ? [] : records
    }

    var damagedRanges: [(from: Bytes, to: Bytes)]? { storage.host.disk.damage.flatMap { $0.isStructural ? nil : [($0.key, $0.key + [0])] } }
    func revisions(from: Bytes, to: Bytes, bytesMax: Int) -> Bytes? { nil }
    func isRange(_ number: Int, repairedBy records: Bytes) -> Bool { !records.isEmpty }
    func reportWaiting(_ status: String) {}

    func repair(with records: [Bytes]) throws {
        try storage.change { disk in disk.overwrite(.key, disk.damage.take()!.key, records[0]) }
    }
}
