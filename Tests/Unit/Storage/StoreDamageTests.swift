// Damage in a store's file: single bits flipped at random positions.

import Formats
import Glibc
import LMDB
import Linux
import MVCC
import Primitives
import TestSupport
import Testing
import WAL

@Suite struct StoreDamageTests {
    let place = StorageTestDirectory()
    var file: String { place("store") + "/data.mdb" }

    /// Small and long values, long names, and pages that are free again.
    private func fill(_ random: inout SeededRandom, sums: Bool = true) throws {
        try LMDBStore.create(place("store"), format: sums ? .newest : .plain)
        let store = try LMDBStore.open(place("store"))
        var revision: Int64 = 1
        for number in 1...6 {
            var batch = StoreBatch(number: UInt64(number))
            for _ in 0..<120 {
                revision += 1
                let value = (0..<[3, 40, 300, 9000].randomElement(using: &random)!).map { _ in UInt8.random(in: 0...255, using: &random) }
                let compressible = [UInt8](repeating: 1, count: revision % 5 == 0 ? 8_000 : 0)
                batch.put(.key, RevisionKey.encode(Revision(main: revision)), value + compressible, append: true)
                if revision % 7 == 0 { batch.delete(.key, RevisionKey.encode(Revision(main: revision / 2))) }
            }
            batch.put(.meta, bytes("consistent_index"), [UInt8(number)])
            batch.put(.authUsers, [UInt8](repeating: 0x61, count: 600 + number), bytes("user \(number)"))
            batch.put(.members, bytes("m\(number)"), bytes("{}"))
            store.submit(batch)
            store.waitUntilCommitted()
        }
    }

    private func content() throws -> (records: [[UInt8]], damage: [StoreDamage]) {
        let store = try LMDBStore.open(place("store"))
        var records: [[UInt8]] = []
        for table in StoreTable.allCases {
            store.view().scan(table, from: [], to: nil) { key, value in
                records.append([table.rawValue] + [UInt8](key) + [UInt8](value))
                return true
            }
        }
        return (records, store.damage)
    }

    /// Flips one bit of the file.
    private func flip(_ at: Int, _ bit: UInt8) throws {
        let descriptor = open(file, O_RDWR)
        defer { close(descriptor) }
        var byte: UInt8 = 0
        #expect(pread(descriptor, &byte, 1, off_t(at)) == 1)
        byte ^= 1 << bit
        #expect(pwrite(descriptor, &byte, 1, off_t(at)) == 1)
    }

    private func place(of part: [UInt8]) throws -> Int? {
        let content = try FileSystem.read(file, bytesMax: .max)
        return content.indices.dropLast(part.count).first { content[$0] == part[0] && content[$0..<$0 + part.count].elementsEqual(part) }
    }

    @Test func `an undamaged store passes, with and without checksums`() throws {
        for sums in [true, false] {
            var random = SeededRandom(seed: 1)
            try fill(&random, sums: sums)
            let findings = StoreVerifier.run(place("store"))
            #expect(findings.isGood, "\(findings.summary)")
            #expect(findings.hasChecksums == sums && findings.members.count == 6)
            #expect(findings.records == (try content().records.count) - 5, "long names share a record")
            unlink(file)
            unlink(place("store") + "/lock.mdb")
            rmdir(place("store"))
        }
    }

    @Test func `each flipped bit is harmless or detected`() throws {
        let seed = try #require(UInt64(ExternalTools.seed))
        var random = SeededRandom(seed: seed)
        try fill(&random)
        let size = try FileSystem.size(file)
        let good = try content().records
        var found = 0
        for _ in 0..<TestScale.count(1000, quickly: 100) {
            let at = Int.random(in: 0..<size, using: &random), bit = UInt8.random(in: 0..<8, using: &random)
            try flip(at, bit)
            defer { try? flip(at, bit) }
            let findings = StoreVerifier.run(place("store"))
            guard findings.isGood else {
                found += 1
                continue
            }
            // LMDB opens the file only if the examination found no damage.
            let now = try content()
            #expect(now.records == good && now.damage.isEmpty, "seed \(seed), byte \(at) is damaged, and nothing was found")
        }
        print("seed \(seed): \(found) flipped bits were found")
        #expect(found > 0)
    }

    @Test func `a damaged revision is reported by reads, and repaired from another store`() throws {
        var random = SeededRandom(seed: 7)
        try fill(&random)
        let good = try content().records
        let other = try LMDBStore.open(place("store")).revisions(from: [], to: [0xff], bytesMax: 1 << 30)
        // The value of a revision in the middle, which is in the file once.
        let record = try #require(good.filter { $0[0] == StoreTable.key.rawValue && $0.count > 300 && $0.count < 400 }.last)
        let start = try #require(try place(of: Array(record[18..<60])))
        try flip(start + 20, 2)
        #expect(try content().damage.count == 1)
        let findings = StoreVerifier.run(place("store"))
        #expect(findings.otherDamage == nil && findings.revisions.count == 1, "\(findings.summary)")
        let gap = try #require(findings.revisions.first)
        #expect(gap.keys == [Array(record[1..<18])])
        #expect(!gap.isRepaired(by: try #require(other)), "more than was asked for")
        let store = try LMDBStore.open(place("store"))
        #expect(try store.revisions(from: gap.range.from, to: gap.range.to, bytesMax: 1 << 20) == nil, "its own is no help")
        #expect(store.damage.isEmpty, "and that is not reported as new damage")
    }
}
