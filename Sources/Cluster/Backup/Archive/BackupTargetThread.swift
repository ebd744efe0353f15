// A thread that owns a target. All its calls block there, one after the other, and the callers await the results. After a failure
// the target is opened again for the next call, with fresh credentials.

import BackupModel
import BackupTargets
import Linux

package final class BackupTargetThread: Sendable {
    package typealias Work<Value> = @Sendable (any BackupTarget) throws(ArchiveError) -> Value

    /// Used on the thread only.
    private final class Connection: @unchecked Sendable { var target: (any BackupTarget)? }

    package let settings: TargetSettings
    private let queue = BlockingQueue<@Sendable (Connection) -> Void>()

    package init(_ settings: TargetSettings) {
        self.settings = settings
        let queue = queue
        // The thread ends when its queue closes. It is not joined, because the target may hang.
        BackgroundThread(name: "target") {
            BackgroundThread.lowerPriority()
            let place = Connection()
            while let all = queue.takeAll() { for work in all { work(place) } }
        }.detach()
    }

    deinit { queue.close() }

    package func run<Value: Sendable>(_ work: @escaping Work<Value>) async throws(ArchiveError) -> Value {
        let settings = settings
        let result: Result<Value, ArchiveError> = await withCheckedContinuation { continuation in
            queue.push { place in
                do throws(ArchiveError) {
                    let target: any BackupTarget
                    if let open = place.target { target = open } else { target = try Self.open(settings) }
                    place.target = target
                    continuation.resume(returning: .success(try work(target)))
                } catch {
                    place.target = nil
                    continuation.resume(returning: .failure(error))
                }
            }
        }
        return try result.get()
    }

    private static func open(_ settings: TargetSettings) throws(ArchiveError) -> any BackupTarget {
        do throws(TargetError) { return try BackupTargetFactory.open(settings) } catch { throw .target(error) }
    }
}
