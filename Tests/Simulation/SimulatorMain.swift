// covey-sim: runs simulated clusters from seeds and checks them. See `SimulatedCluster`.

import Glibc
import Primitives

@main
enum SimulatorMain {
    private static let usage = """
        usage: covey-sim [--seeds FROM..TO | --seed N | --minutes M] [--verbose] [--break RULE] [--list]
          --seeds FROM..TO   run these seeds (default 1..200)
          --seed N           run one seed
          --minutes M        run new seeds for this many minutes
          --verbose          print every step
          --break RULE       inject a bug; if the run still passes, the simulator's checks have a gap
          --list             list the rules for --break
        Exit status: 0 when all seeds passed, 1 when one failed (the replay command is printed), 2 for usage.
        """

    static func main() {
        var seeds: ClosedRange<UInt64> = 1...200
        var minutes: Int?
        var isVerbose = false
        var breakage: InjectedBug?
        var arguments = CommandLine.arguments.dropFirst()

        func value() -> String {
            guard let value = arguments.popFirst() else { stop() }
            return value
        }
        while let argument = arguments.popFirst() {
            switch argument {
            case "--seeds":
                let ends = value().split(separator: ".", omittingEmptySubsequences: true).compactMap { UInt64($0) }
                guard ends.count == 2, ends[0] <= ends[1] else { stop() }
                seeds = ends[0]...ends[1]
            case "--seed":
                guard let seed = UInt64(value()) else { stop() }
                seeds = seed...seed
            case "--minutes":
                guard let number = Int(value()), number > 0 else { stop() }
                minutes = number
                let start = UInt64(bitPattern: Int64(time(nil))) &* 1_000_000
                seeds = start...(start + 1_000_000_000)
            case "--verbose": isVerbose = true
            case "--break":
                breakage = InjectedBug(rawValue: value())
                if breakage == nil { stop() }
            case "--list":
                for rule in InjectedBug.allCases { print(rule.rawValue) }
                return
            default: stop()
            }
        }
        FailureReporter.catchCrashes()
        run(seeds, minutes: minutes, isVerbose: isVerbose, breakage: breakage)
    }

    private static func run(_ seeds: ClosedRange<UInt64>, minutes: Int?, isVerbose: Bool, breakage: InjectedBug?) {
        print("seeds \(seeds.lowerBound)..\(seeds.upperBound)\(minutes.map { ", for \($0) min" } ?? "")")
        fflush(nil)
        let began = time(nil)
        var total = SimulatedCluster.Summary()
        var count = 0
        for seed in seeds {
            if let minutes, time(nil) - began >= minutes * 60 { break }
            FailureReporter.begin(seed: seed, breakage: breakage)
            total.add(SimulatedCluster(seed: seed, isVerbose: isVerbose, breakage: breakage).run())
            count += 1
        }
        let counts = zip(SimulatedCluster.Summary.Kind.allCases, total.counts).map { "\($0)=\($1)" }
        print("\(count) seeds passed in \(time(nil) - began) s: \(counts.joined(separator: " "))")
    }

    private static func stop() -> Never {
        print(usage)
        exit(2)
    }
}
