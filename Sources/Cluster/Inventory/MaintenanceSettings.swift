// What agents may do without an operator (ADR 33).

package struct MaintenanceSettings: Sendable, Equatable {
    package var windows: [MaintenanceWindow]
    package var reclaimsSpace: Bool
    package var coordinatesReboots: Bool
    package var leaderZone: String?
    package var replacesMembers: Bool
    package var gracePeriod: Duration
    package var replacementInterval: Duration

    init(_ spec: ResolvedSetting) {
        windows = spec.texts("maintenance.windows").compactMap { MaintenanceWindow($0) }
        reclaimsSpace = spec.text("maintenance.defrag") == "auto"
        coordinatesReboots = spec.text("maintenance.reboot") == "coordinated"
        leaderZone = spec.textIfAny("policy.leaderZone")
        replacesMembers = spec.text("policy.autoReplace") == "on"
        gracePeriod = .nanoseconds(spec.integer("policy.replaceAfter"))
        replacementInterval = .nanoseconds(spec.integer("policy.replaceInterval"))
    }

    /// `time` is in seconds since 1970.
    package func isInWindow(_ time: Int64) -> Bool { windows.isEmpty || windows.contains { $0.contains(time) } }
}

/// A period that recurs on some days of the week. It may extend past midnight.
package struct MaintenanceWindow: Sendable, Equatable {
    static let rule = StringValidationRule("window", allowed: "for example 02:00-04:00, Sat,Sun 22:00-02:00 or Mon..Fri 01:00-02:00 UTC") {
        MaintenanceWindow($0) != nil
    }

    /// 1970 began on a Thursday.
    private static let dayNames = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"]
    private static let minutesPerDay = 1_440

    private var days = Set(0..<7)
    /// In minutes.
    private let start: Int
    private let length: Int

    package init?(_ text: String) {
        var words = text.split(separator: " ")
        if words.last == "UTC" { words.removeLast() }
        guard let times = words.popLast()?.split(separator: "-", omittingEmptySubsequences: false), times.count == 2, words.count <= 1,
            let start = Self.minute(times[0]), let end = Self.minute(times[1]), start != end, start < Self.minutesPerDay
        else { return nil }
        (self.start, length) = (start, end - start + (end < start ? Self.minutesPerDay : 0))
        guard let list = words.first else { return }
        days = []
        for range in list.split(separator: ",", omittingEmptySubsequences: false) {
            let bounds = range.split(separator: "..", omittingEmptySubsequences: false).map { Self.dayNames.firstIndex(of: String($0)) }
            guard bounds.count <= 2, case let first?? = bounds.first, case let last?? = bounds.last else { return nil }
            days.formUnion((0...(last - first + 7) % 7).map { (first + $0) % 7 })
        }
    }

    private static func minute(_ text: Substring) -> Int? {
        let parts = text.split(separator: ":")
        guard parts.count == 2, let hour = UInt8(parts[0]), let minute = UInt8(parts[1]), minute < 60 else { return nil }
        let total = Int(hour) * 60 + Int(minute)
        return total <= minutesPerDay ? total : nil
    }

    package func contains(_ time: Int64) -> Bool {
        let (day, minute) = (Int(time / 60) - start).quotientAndRemainder(dividingBy: Self.minutesPerDay)
        return minute < length && days.contains(day % 7)
    }
}
