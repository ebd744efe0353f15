// covey-opsim: runs the production agent, procedures and health report on simulated hosts (ADR 47, CONTRIBUTING.md).
//
//     covey-opsim --seeds 1..100                   exits with 1 at the first seed that violates an invariant
//     covey-opsim --seeds 1..100 --complete        also fails unless every step and every procedure has succeeded
//     covey-opsim --seeds 1..4 --unattended 1000   a year with that many faults, and no operator
//     covey-opsim --seeds 17 --trace               prints everything that happens
//     covey-opsim --seeds 1..100 --break NAME      plants a defect, and exits with 0 only if a seed finds it; `all` tries each
//
// Even seeds have many faults at once, and odd ones have one at a time.

import Agent
import Glibc
import IO
import Operations
import Rules

@main enum SimulatorMain {
    private static let arguments = CommandLine.arguments

    private static func value(_ name: String) -> String? { arguments.drop { $0 != name }.dropFirst().first }

    static func main() {
        // The order of sets and dictionaries must not differ between runs.
        if getenv("SWIFT_DETERMINISTIC_HASHING") == nil {
            setenv("SWIFT_DETERMINISTIC_HASHING", "1", 1)
            execv("/proc/self/exe", CommandLine.unsafeArgv)
            fail("cannot restart with deterministic hashing")
        }
        let bounds = (value("--seeds") ?? "").split(separator: ".").compactMap { UInt64($0) }
        guard let first = bounds.first, let last = bounds.last, first <= last else {
            fail("usage: covey-opsim --seeds FIRST..LAST [--trace] [--keep-going] [--complete] [--unattended FAULTS] [--break NAME|all]")
        }
        let faults = value("--unattended").map { Int($0) ?? 0 }
        if let faults, faults < 1 { fail("--unattended takes the number of faults in a year, such as 1000") }
        let succeeded = value("--break").map { findDefects(named: $0, first...last) } ?? search(first...last, unattendedFaults: faults)
        exit(succeeded ? 0 : 1)
    }

    private static func fail(_ message: String) -> Never {
        print(message)
        exit(2)
    }

    private static func simulate(_ seed: UInt64, unattendedFaults: Int?, isTracing: Bool = arguments.contains("--trace")) -> World {
        let world = World(seed: seed, isTracing: isTracing)
        world.scheduler.spawn { await world.runClients() }
        world.scheduler.spawn {
            if let unattendedFaults {
                await UnattendedYear(world).run(faults: unattendedFaults)
            } else if seed.isMultiple(of: 2) {
                await ManyFaults(world).run()
            } else {
                await SingleFaults(world).run()
            }
            world.end()
        }
        world.scheduler.run()
        return world
    }

    private static func search(_ seeds: ClosedRange<UInt64>, unattendedFaults: Int?) -> Bool {
        var (statistics, failures): ([String: Int], Int) = ([:], 0)
        for seed in seeds {
            let world = simulate(seed, unattendedFaults: unattendedFaults)
            statistics.merge(world.statistics, uniquingKeysWith: +)
            guard let failure = world.failure else { continue }
            print("seed \(seed): \(failure)")
            fflush(nil)
            failures += 1
            guard arguments.contains("--keep-going") else {
                print("to see it: covey-opsim --seeds \(seed) --trace")
                return false
            }
        }
        let counts = statistics.map { "\($0.key.split(separator: "/").last ?? ""): \($0.value)" }
        print("events: " + counts.sorted().joined(separator: ", "))
        print("seeds \(seeds.lowerBound)..\(seeds.upperBound): \(failures == 0 ? "no violation" : "\(failures) failed")")
        return failures == 0 && (!arguments.contains("--complete") || isComplete(statistics))
    }

    private static func isComplete(_ statistics: [String: Int]) -> Bool {
        let procedures = ProcedureRegistry.all.flatMap { $0.kinds } + [RecordUpdate.kind, BackupRequest.kind]
        let missing = (HostAgent.stepMethods + procedures.map { "procedure \($0)" }).filter { statistics[$0] == nil }
        print(missing.isEmpty ? "every step and every procedure has succeeded" : "NEVER SUCCEEDED: \(missing.joined(separator: ", "))")
        return missing.isEmpty
    }

    #if PLANTED_DEFECTS
        private static func findDefects(named name: String, _ seeds: ClosedRange<UInt64>) -> Bool {
            let defects = PlantedDefect.allCases.filter { name == "all" || $0.rawValue == name }
            if defects.isEmpty { fail("--break takes all, or one of: \(PlantedDefect.allCases.map(\.rawValue).joined(separator: ", "))") }
            return defects.map { find($0, seeds) }.allSatisfy { $0 }
        }

        /// A seed counts only if it passes without the defect.
        private static func find(_ defect: PlantedDefect, _ seeds: ClosedRange<UInt64>) -> Bool {
            let faults = [.replaceOnOneVote, .uncoordinatedReboots].contains(defect) ? 6 : nil
            for seed in seeds {
                PlantedDefect.plant(defect)
                let failure = simulate(seed, unattendedFaults: faults).failure
                PlantedDefect.plant(nil)
                guard let failure, simulate(seed, unattendedFaults: faults, isTracing: false).failure == nil else { continue }
                print("\(defect.rawValue): found by seed \(seed): \(failure.prefix(150))")
                fflush(nil)
                return true
            }
            print("\(defect.rawValue): NOT FOUND")
            return false
        }
    #else
        private static func findDefects(named name: String, _ seeds: ClosedRange<UInt64>) -> Bool {
            fail("this build has no planted defects; use the one of `make opsim`")
        }
    #endif
}
