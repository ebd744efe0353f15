// Runs the scripts in `Data`, whose README describes the language.

import Foundation
import Raft
import Testing

/// A heading and the sentences below it.
struct Script: Sendable, CustomTestStringConvertible {
    static let directory = URL(fileURLWithPath: #filePath).deletingLastPathComponent().appendingPathComponent("Data")

    var file: String
    var title: String
    var sentences: [(line: Int, text: String)] = []
    /// The names of the `InjectedBugs` with which this script must fail.
    var detectedBugs: [Substring] = []

    var testDescription: String { "\(file): \(title)" }

    static func all() throws -> [Script] {
        try FileManager.default.contentsOfDirectory(atPath: directory.path).filter { $0.hasSuffix(".txt") }.sorted().flatMap(read)
    }

    private static func read(_ file: String) throws -> [Script] {
        var scripts: [Script] = []
        let text = try String(contentsOf: directory.appendingPathComponent(file), encoding: .utf8)
        for (number, line) in zip(1..., text.split(separator: "\n", omittingEmptySubsequences: false)) {
            if line.hasPrefix("# ") {
                scripts.append(Script(file: file, title: String(line.dropFirst(2))))
            } else if line.hasPrefix("Detects: ") {
                scripts[scripts.count - 1].detectedBugs += line.split(separator: " ").dropFirst()
            } else if !line.hasPrefix("// "), !scripts.isEmpty {
                scripts[scripts.count - 1].sentences += line.split(separator: ".").map { (number, $0.trimmingCharacters(in: .whitespaces)) }
            }
        }
        return scripts
    }

    func run(with bugs: InjectedBugs = []) throws(ScriptFailure) {
        let runner = ScriptRunner(bugs: bugs)
        for (line, text) in sentences {
            do { try runner.perform(text) } catch { throw ScriptFailure("\(file):\(line): \(text): \(error)\n\(runner.state)") }
        }
    }
}

struct ScriptTests {
    @Test(arguments: try Script.all()) func `the script passes`(script: Script) throws {
        try script.run()
    }

    @Test(arguments: [
        "1 dances", "9 crashes", "2 leads", "Nobody leads", "1 follows 2", "The log of 1 is []", "The color of 1 is red", "1 has \"a\"",
        "1 sent no vote to 2", "1 sent vote to 2: term 3", "1 sent no vote to 2: color red", "1 sent no letter to 2",
    ])
    func `a false or unknown sentence fails`(sentence: String) throws {
        let runner = ScriptRunner(bugs: [])
        try runner.perform("Members 1 and 2 start")
        try runner.perform("1 campaigns")
        #expect(throws: ScriptFailure.self) { try runner.perform(sentence) }
    }

    /// The bugs are read from their declarations, so that a new one cannot be forgotten. Only the scripts that name a bug run with it,
    /// because the others may go on until an invariant ends the process.
    @Test func `each injected bug fails a script`() throws {
        let file = Script.directory.appendingPathComponent("../../../../Sources/Store/Raft/Settings.swift")
        let bugs = try String(contentsOf: file, encoding: .utf8).matches(of: #/let (\w+) = InjectedBugs\(rawValue: 1 << (\d+)\)/#)
        let scripts = try Script.all()
        // The driver chooses the tokens of reads, so that bug is outside `RaftNode`.
        #expect(Set(scripts.flatMap(\.detectedBugs)) == Set(bugs.map(\.output.1)).subtracting(["repeatsReadTokens"]))
        for (_, name, digits) in bugs.map(\.output) {
            let bit = try #require(UInt32(digits))
            for script in scripts where script.detectedBugs.contains(name) {
                #expect(throws: ScriptFailure.self, "\(name)") { try script.run(with: InjectedBugs(rawValue: 1 << bit)) }
            }
        }
    }
}
