// Alarms say that a member ran out of space or found corrupt data. They are replicated, and they restrict the whole cluster until
// they are cleared (docs/spec/apply.md#alarms). A forbidden request must fail in the same way and without effect on every member,
// so the alarms are part of the replicated state.

import MVCC
import Primitives
import Protobuf

package struct Alarms {
    package struct Alarm: Hashable, Comparable, Sendable {
        package var member: UInt64
        package var type: AlarmType

        package static func < (a: Alarm, b: Alarm) -> Bool {
            (a.member, a.type.rawValue) < (b.member, b.type.rawValue)
        }
    }

    private var active: Set<Alarm> = []
    package private(set) var isOutOfSpace = false
    package private(set) var isCorrupt = false

    package init() {}

    /// The active alarms of a type, or all of them, sorted.
    package func list(_ type: AlarmType = .none) -> [Alarm] {
        active.filter { type == .none || $0.type == type }.sorted()
    }

    /// Raises an alarm and returns it. For the type `none`, does nothing and returns nil.
    package mutating func activate(_ alarm: Alarm, into batch: inout StoreBatch) -> Alarm? {
        guard alarm.type != .none else { return nil }
        if active.insert(alarm).inserted { batch.put(.alarm, Alarms.storeKey(alarm), []) }
        update()
        return alarm
    }

    /// Clears an alarm and returns it; nil if it was not active.
    package mutating func deactivate(_ alarm: Alarm, into batch: inout StoreBatch) -> Alarm? {
        guard active.remove(alarm) != nil else { return nil }
        batch.delete(.alarm, Alarms.storeKey(alarm))
        update()
        return alarm
    }

    package mutating func restore(_ view: any StoreView) throws(StoreLoadError) {
        active = []
        var failure: StoreLoadError?
        view.scan(.alarm, from: [], to: nil) { key, _ in
            guard let stored = try? AlarmMember(decoding: key) else {
                failure = .badRecord(.alarm, Bytes(key))
                return false
            }
            active.insert(Alarm(member: stored.memberID, type: stored.alarm))
            return true
        }
        if let failure { throw failure }
        update()
    }

    private mutating func update() {
        isOutOfSpace = active.contains { $0.type == .nospace }
        isCorrupt = active.contains { $0.type == .corrupt }
    }

    private static func storeKey(_ alarm: Alarm) -> Bytes {
        var message = AlarmMember()
        message.memberID = alarm.member
        message.alarm = alarm.type
        return message.encoded()
    }
}
