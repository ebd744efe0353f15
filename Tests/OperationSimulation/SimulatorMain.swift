// covey-opsim: runs the production coordinator, planner and agent core against simulated hosts (see CONTRIBUTING.md).
//
//     covey-opsim --seeds 1..1000                  exits with 1 at the first seed that violates an invariant
//     covey-opsim --seeds 1..4 --unattended 1000   a year with that many faults, and no operator
//     covey-opsim --seeds 17 --trace               prints everything that happens
//     covey-opsim --seeds 1..5000 --break NAME     plants a defect, and exits with 0 only if a seed finds it; `all` tries each

import Glibc

@main enum SimulatorMain {
    static func main() {
        // The order of sets and dictionaries must not differ between runs.
        if getenv("SWIFT_DETERMINISTIC_HASHING") == nil {
            setenv("SWIFT_DETERMINISTIC_HASHING", "1", 1)
            execv("/proc/self/exe", CommandLine.unsafeArgv)
            fail("cannot restart with deterministic hashing")
        }
        let arguments = CommandLine.arguments
        func value(_ name: String) -> String? { arguments.drop { $0 != name }.dropFirst().first }
        let bounds = (value("--seeds") ?? "").split(separator: ".").compactMap { UInt64($0) }
        guard let first = bounds.first, let last = bounds.last, first <= last else {
            fail("usage: covey-opsim --seeds FIRST..LAST [--trace] [--keep-going] [--unattended FAULTS] [--break NAME|all]")
        }
        let faults = value("--unattended").map { Int($0) ?? 0 }
        if let faults, faults < 1 { fail("--unattended takes the number of faults in a year, such as 1000") }
        guard let name = value("--break") else {
            exit(
                search(
                    first...last, unattendedFaults: faults, isTracing: arguments.contains("--trace"),
                    keepsGoing: arguments.contains("--keep-going")))
        }
        let defects = PlantedDefect.allCases.filter { name == "all" || $0.rawValue == name }
        if defects.isEmpty { fail("--break takes all, or one of: \(PlantedDefect.allCases.map(\.rawValue).joined(separator: ", "))") }
        exit(defects.map { find($0, first...last, isTracing: arguments.contains("--trace")) }.allSatisfy { $0 } ? 0 : 1)
    }

    private static func fail(_ message: String) -> Never {
        print(message)
        exit(2)
    }

    private static func simulate(_ seed: UInt64, _ defect: PlantedDefect?, unattendedFaults: Int?, isTracing: Bool) -> (
        failure: String?, statistics: [String: Int]
    ) {
        let scenario = Scenario(World(seed: seed, defect: defect, isTracing: isTracing))
        scenario.world.scheduler.spawn {
            if let unattendedFaults { await UnattendedYear(scenario).run(faults: unattendedFaults) } else { await scenario.run() }
        }
        scenario.world.scheduler.run()
        scenario.world.end()
        return (scenario.world.failure, scenario.statistics)
    }

    private static func search(_ seeds: ClosedRange<UInt64>, unattendedFaults: Int?, isTracing: Bool, keepsGoing: Bool) -> Int32 {
        var (statistics, failures): ([String: Int], Int) = ([:], 0)
        for seed in seeds {
            let result = simulate(seed, nil, unattendedFaults: unattendedFaults, isTracing: isTracing)
            statistics.merge(result.statistics, uniquingKeysWith: +)
            guard let failure = result.failure else { continue }
            print("seed \(seed): \(failure)")
            fflush(nil)
            failures += 1
            guard keepsGoing else {
                print("to see it: covey-opsim --seeds \(seed) --trace")
                return 1
            }
        }
        print("commands: " + statistics.sorted { $0.key < $1.key }.map { "\($0.key): \($0.value)" }.joined(separator: ", "))
        print("seeds \(seeds.lowerBound)..\(seeds.upperBound): \(failures == 0 ? "no violation" : "\(failures) failed")")
        return failures == 0 ? 0 : 1
    }

    /// A seed counts only if it passes without the defect.
    private static func find(_ defect: PlantedDefect, _ seeds: ClosedRange<UInt64>, isTracing: Bool) -> Bool {
        for seed in seeds {
            let faults = defect.needsSelfHealing ? 30 : nil
            guard let failure = simulate(seed, defect, unattendedFaults: faults, isTracing: isTracing).failure,
                simulate(seed, nil, unattendedFaults: faults, isTracing: false).failure == nil
            else { continue }
            print("\(defect.rawValue): found by seed \(seed): \(failure.prefix(150))")
            return true
        }
        print("\(defect.rawValue): NOT FOUND")
        return false
    }
}
