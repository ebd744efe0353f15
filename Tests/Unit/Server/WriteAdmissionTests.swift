import Primitives
import Testing

@testable import Replica

@Suite final class WriteAdmissionTests {
    private var admission = WriteAdmission(ReplicaSettings())

    private func admit(_ id: UInt64, bytes: Int, _ capacity: WriteAdmission.Capacity) -> Bool {
        admission.admit(WriteAdmission.Write(id: id, data: Bytes(repeating: 0, count: bytes), started: 0), capacity)
    }

    private func released(_ capacity: WriteAdmission.Capacity) -> [UInt64] {
        Array(AnyIterator { self.admission.next(capacity, now: 0)?.id })
    }

    @Test func `the window holds back bulk writes in order, and no small ones`() {
        #expect((1...7).filter { admit($0, bytes: 1 << 20, .all) } == [1, 2, 3, 4])
        #expect(admit(8, bytes: 900, .all) && released(.all).isEmpty)
        admission.advanceWindow { id, _ in id <= 2 }
        #expect(!admit(9, bytes: 10_000, .all), "it must not overtake the waiting ones")
        #expect(released(.all) == [5, 6])
    }

    @Test func `a full backlog holds back all writes`() {
        #expect(!admit(1, bytes: 10_000, .none) && !admit(2, bytes: 10, .none) && released(.none).isEmpty)
        #expect(released(.smallOnly) == [2] && released(.all) == [1])
    }

    @Test func `small writes cannot starve bulk ones`() {
        #expect(!admit(1, bytes: 10_000, .smallOnly) && !admit(2, bytes: 10_000, .smallOnly))
        #expect((1...100).filter { admit(100 + $0, bytes: 1_000, .smallOnly) && !released(.smallOnly).isEmpty } == [40, 80])
    }
}
