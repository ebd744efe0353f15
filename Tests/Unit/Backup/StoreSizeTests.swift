// Timeouts and progress for large stores.

import Backup
import BackupModel
import Primitives
import Testing

@Suite struct StoreSizeTests {
    @Test(arguments: [(0, 60), (50 << 30, 6_460), (-1, 60), (.max, 262_204)] as [(Int64, Int)])
    func `timeouts grow with the store, within bounds`(bytes: Int64, seconds: Int) {
        #expect(StoreTimeout.seconds(60, storeBytes: bytes) == seconds)
    }

    @Test func `a backup and a replay do not count on the same free space`() async {
        let space = StagingSpace { 100 }
        var first = await space.reserve(60)
        #expect(await space.reserve(60, timeout: .zero) == nil)
        #expect(await space.reserve(40, timeout: .zero) != nil)
        first?.finishWriting()
        #expect(await space.reserve(100, timeout: .zero) != nil)
        async let waiting = space.reserve(150)
        first = nil
        #expect(await waiting != nil)
    }

    @Test func `a snapshot's progress is read from untrusted metrics`() {
        func progress(_ bytes: String, _ total: String) -> String? {
            let page = "covey_snapshot_receive_bytes \(bytes)\ncovey_snapshot_receive_expected_bytes \(total)\n"
            return TransferProgress(ofSnapshotIn: Array(page.utf8))?.description
        }
        #expect(progress("1048576", "5.36870912e+10") == "1 of 51200 MiB")
        for (bytes, total) in [("0", "0"), ("7", "7"), ("-1", "7"), ("NaN", "7"), ("1", "1e300"), ("", "")] {
            #expect(progress(bytes, total) == nil)
        }
    }
}
