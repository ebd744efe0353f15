import Glibc
import Primitives
import Testing

@Suite struct CivilTimeTests {
    private static let examples: [(Int64, String)] = [
        (0, "Thu Jan 1970-01-01T00:00:00"), (-1, "Wed Dec 1969-12-31T23:59:59"), (951_782_400, "Tue Feb 2000-02-29T00:00:00"),
        (4_107_542_400, "Mon Mar 2100-03-01T00:00:00"), (253_402_300_799, "Fri Dec 9999-12-31T23:59:59"),
    ]

    @Test(arguments: examples) func `formats known times`(seconds: Int64, expected: String) {
        let time = CivilTime(seconds)
        #expect("\(time.weekdayAbbreviation) \(time.monthAbbreviation) \(time.text)" == expected)
    }

    @Test func `agrees with the C library from 1900 to 2400`() {
        for seconds in stride(from: -2_208_988_800, to: 13_569_465_600, by: 1_000_003) {
            var (input, parts) = (time_t(seconds), tm())
            gmtime_r(&input, &parts)
            let time = CivilTime(Int64(seconds))
            let expected: [Int32] = [parts.tm_year, parts.tm_mon, parts.tm_mday, parts.tm_hour, parts.tm_min, parts.tm_sec, parts.tm_wday]
            let weekday = (time.weekday + 1) % 7
            let actual: [Int] = [time.year - 1900, time.month - 1, time.day, time.hour, time.minute, time.second, weekday]
            #expect(actual == expected.map { Int($0) })
            #expect(time.unixSeconds == Int64(seconds))
        }
    }

    @Test func `rejects dates and times that do not exist`() {
        #expect(CivilTime(year: 2000, month: 2, day: 29) != nil)
        #expect(CivilTime(year: 2100, month: 2, day: 29) == nil)
        #expect(CivilTime(year: 2026, month: 13, day: 1) == nil)
        #expect(CivilTime(year: 2026, month: 1, day: 1, hour: 24) == nil)
    }
}
