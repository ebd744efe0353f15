// What is done when a read meets bytes that cannot be right. The reader cannot wait, and must not pass them on. So whoever opens the
// store decides: a member that can get the data from others ends there and then. Tools examine the whole store before they
// open it, or look at `seen` before they trust their result.

import Linux
import MVCC
import Primitives

/// A record whose checksum does not fit, or a part of the file that LMDB cannot read.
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
        self.init(path, what: "\(name) does not fit its checksum")
    }

    package var description: String { "\(path) is damaged: \(what)" }
}

package final class DamageWatch: Sendable {
    private static let seenMax = 100

    private let list = Mutex<[StoreDamage]>([])
    private let act: @Sendable (StoreDamage) -> Void

    /// `act` is called on the thread that reads, and the bytes are used if it returns.
    package init(_ act: @escaping @Sendable (StoreDamage) -> Void = { _ in }) { self.act = act }

    /// The first different ones.
    var seen: [StoreDamage] { list.withLock { $0 } }

    func found(_ damage: StoreDamage) {
        list.withLock { list in
            if list.count < DamageWatch.seenMax, !list.contains(damage) { list.append(damage) }
        }
        act(damage)
    }
}
