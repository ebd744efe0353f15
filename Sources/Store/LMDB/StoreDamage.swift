// Reporting of corruption found by reads. A read can neither wait for a repair nor return corrupt bytes, so the code that opens the store
// supplies a handler. A member that can fetch the data from its peers exits at once. Tools verify the whole store before they open it, or
// check `seen` before they trust their result.

import Linux
import MVCC
import Primitives

/// A record whose checksum does not match, or a part of the file that LMDB cannot read.
package struct StoreDamage: Error, Equatable, Sendable, CustomStringConvertible {
    package var path: String
    package var what: String

    package init(_ path: String, what: String) {
        self.path = path
        self.what = what
    }

    init(_ path: String, _ table: StoreTable, _ key: Bytes) {
        var name = "record \(Hexadecimal.encode(key)) of table \(table.bucketName)"
        if table == .key, let revision = RevisionKey.decode(key.rawSpan)?.revision { name = "revision \(revision)" }
        self.init(path, what: "\(name) does not match its checksum")
    }

    package var description: String { "\(path) is damaged: \(what)" }
}

package final class DamageReporter: Sendable {
    private static let seenMax = 100

    private let list = Mutex<[StoreDamage]>([])
    private let act: @Sendable (StoreDamage) -> Void

    /// `act` is called on the reading thread for each finding. If it returns instead of exiting, the read continues with the damaged bytes.
    package init(_ act: @escaping @Sendable (StoreDamage) -> Void = { _ in }) { self.act = act }

    /// The first distinct findings, up to `seenMax`.
    var seen: [StoreDamage] { list.withLock { $0 } }

    func report(_ damage: StoreDamage) {
        list.withLock { list in
            if list.count < DamageReporter.seenMax, !list.contains(damage) { list.append(damage) }
        }
        act(damage)
    }
}
