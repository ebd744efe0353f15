// Runs the scripts in `Data`. They consist of sentences about members: some make something happen, the others state what must be
// true. Each heading begins with a new cluster. `Script.perform` defines the possible sentences, in the order in which it tries
// them.

import Foundation
import Primitives
import Raft
import Testing

/// A heading and the sentences below it.
struct Script: Sendable, CustomTestStringConvertible {
    struct Line: Sendable {
        var number: Int
        var sentence: String
    }

    var file: String
    var title: String
    var lines: [Line] = []

    var testDescription: String { "\(file): \(title)" }

    static let all: [Script] = {
        let directory = URL(fileURLWithPath: #filePath).deletingLastPathComponent().appendingPathComponent("Data")
        let names = ((try? FileManager.default.contentsOfDirectory(atPath: directory.path)) ?? []).filter { $0.hasSuffix(".txt") }
        return names.sorted().flatMap { name in
            let text = (try? String(contentsOf: directory.appendingPathComponent(name), encoding: .utf8)) ?? ""
            return scripts(name, text)
        }
    }()

    private static func scripts(_ file: String, _ text: String) -> [Script] {
        var all: [Script] = []
        for (place, line) in text.split(separator: "\n", omittingEmptySubsequences: false).enumerated() {
            if line.hasPrefix("# ") {
                all.append(Script(file: file, title: String(line.dropFirst(2))))
            } else if !line.isEmpty, !all.isEmpty {
                // A line may hold several sentences; none contains a full stop.
                for sentence in line.split(separator: ".") {
                    let words = sentence.trimmingCharacters(in: .whitespaces)
                    if !words.isEmpty { all[all.count - 1].lines.append(Line(number: place + 1, sentence: words)) }
                }
            }
        }
        return all
    }
}

@Suite struct ScriptTests {
    @Test func `scripts exist, and an unknown sentence fails`() throws {
        #expect(Script.all.count >= 15)
        var stage = ScriptRunner()
        #expect(throws: ScriptRunner.Failure.self) { try stage.perform("1 dances") }
    }

    @Test(arguments: Script.all) func `the script passes`(script: Script) throws {
        var stage = ScriptRunner()
        for line in script.lines {
            do { try stage.perform(line.sentence) } catch {
                Issue.record("\(script.file):\(line.number): \(line.sentence): \(error)\n\(stage.cluster.description)")
                return
            }
        }
    }
}

/// The state in which a script runs.
struct ScriptRunner {
    struct Failure: Error, CustomStringConvertible {
        var description: String
        init(_ description: String) { self.description = description }
    }

    let cluster = InMemoryCluster()
    private var reader = MemberID.none
    private var readsBefore = 0

    /// Longer than any election among members that hear each other.
    private static let timeout = 200

    mutating func perform(_ sentence: String) throws {
        guard try !act(sentence), try !checkAssertion(sentence) else { return }
        throw Failure("unknown sentence")
    }

    // MARK: Parsing members

    private func members(_ words: Substring) throws -> [MemberID] {
        let words = words.lowercased()
        if words == "everybody" { return cluster.ids }
        if words == "the leader" { return [try leader()] }
        let names = words.replacing(" and ", with: ", ").split(separator: ", ").compactMap { UInt64($0) }.map { MemberID($0) }
        guard !names.isEmpty else { throw Failure("who is \(words)?") }
        return names
    }

    private func leader() throws -> MemberID {
        guard let leader = cluster.leader else { throw Failure("nobody leads") }
        return leader
    }

    private func texts(_ words: Substring) -> [String] { words.matches(of: #/"([^"]*)"/#).map { String($0.output.1) } }

    private func expect(_ isSo: Bool, _ what: @autoclosure () -> String) throws {
        if !isSo { throw Failure(what()) }
    }

    // MARK: Actions

    private mutating func act(_ sentence: String) throws -> Bool {
        if let found = sentence.wholeMatch(of: #/Members (.+) start/#) {
            cluster.start(try members(found.output.1))
        } else if let found = sentence.wholeMatch(of: #/(.+) campaigns?/#) {
            for id in try members(found.output.1) { cluster.with(id) { $0.campaign() } }
        } else if let found = sentence.wholeMatch(of: #/"(.+)" is written to (.+)/#) {
            for id in try members(found.output.2) { cluster.with(id) { $0.propose(Bytes(found.output.1.utf8)) } }
        } else if let found = sentence.wholeMatch(of: #/(.+) (?:is|are) cut off/#) {
            for id in try members(found.output.1) { cluster.cutOff(id, true) }
        } else if let found = sentence.wholeMatch(of: #/(.+) (?:is|are) back/#) {
            for id in try members(found.output.1) { cluster.cutOff(id, false) }
            // A message must be exchanged first.
            for _ in 0..<3 { cluster.tick() }
        } else if let found = sentence.wholeMatch(of: #/(.+) crash(?:es)?/#) {
            for id in try members(found.output.1) { cluster.crash(id) }
        } else if let found = sentence.wholeMatch(of: #/(.+) starts? again/#) {
            for id in try members(found.output.1) { cluster.restart(id) }
            for _ in 0..<3 { cluster.tick() }
        } else if let found = sentence.wholeMatch(of: #/The disks? of (.+) (stands? still|goe?s? on)/#) {
            for id in try members(found.output.1) { cluster.stickDisk(id, found.output.2.hasPrefix("stand")) }
        } else if let found = sentence.wholeMatch(of: #/(.+) forgets? old entries/#) {
            for id in try members(found.output.1) { cluster.forget(id) }
        } else {
            return try actOnMembers(sentence) || passTime(sentence)
        }
        return true
    }

    private mutating func actOnMembers(_ sentence: String) throws -> Bool {
        func change(_ kind: ConfChange.Kind, _ names: Substring) throws {
            for id in try members(names) {
                cluster.with(try leader()) { $0.proposeConfChange(InMemoryCluster.change(kind, id)) }
            }
        }
        if let found = sentence.wholeMatch(of: #/(.+) joins? as learners?/#) {
            for id in try members(found.output.1) { cluster.join(id) }
            try change(.addLearnerNode, found.output.1)
        } else if let found = sentence.wholeMatch(of: #/(.+) (?:is|are) promoted/#) {
            try change(.addNode, found.output.1)
        } else if let found = sentence.wholeMatch(of: #/(.+) (?:is|are) removed/#) {
            try change(.removeNode, found.output.1)
        } else if let found = sentence.wholeMatch(of: #/(.+) hands over to (.+)/#) {
            let next = try members(found.output.2)[0]
            cluster.with(try members(found.output.1)[0]) { $0.transferLeader(to: next) }
        } else if let found = sentence.wholeMatch(of: #/(.+) is asked for a read/#) {
            reader = try members(found.output.1)[0]
            readsBefore = cluster.readsCompleted(by: reader)
            cluster.with(reader) { $0.readIndex([1, 2, 3]) }
        } else {
            return false
        }
        return true
    }

    private func passTime(_ sentence: String) throws -> Bool {
        if sentence == "Time passes" {
            for _ in 0..<Self.timeout { cluster.tick() }
        } else if sentence == "Time passes until somebody leads" {
            for _ in 0..<Self.timeout where cluster.leader == nil { cluster.tick() }
            try expect(cluster.leader != nil, "nobody does")
        } else if sentence == "Time passes until there is another leader" {
            let before = cluster.leader
            for _ in 0..<Self.timeout where cluster.leader == before || cluster.leader == nil { cluster.tick() }
            try expect(cluster.leader != nil && cluster.leader != before, "there is none")
        } else {
            return false
        }
        return true
    }

    // MARK: Assertions

    private func checkAssertion(_ sentence: String) throws -> Bool {
        if sentence == "Nobody leads" {
            try expect(cluster.leader == nil, "somebody does")
        } else if let found = sentence.wholeMatch(of: #/(.+) leads(?: in term ([0-9]+))?/#) {
            let id = try members(found.output.1)[0]
            try expect(cluster.leader == id, "it does not")
            if let term = found.output.2 { try expect(cluster.term(of: id) == Term(term), "in term \(cluster.term(of: id))") }
        } else if let found = sentence.wholeMatch(of: #/(.+) follows? (.+)/#) {
            let leader = try members(found.output.2)[0]
            for id in try members(found.output.1) {
                try expect(cluster.softState(of: id) == SoftState(role: .follower, leader: leader), "\(id.rawValue) does not")
            }
        } else if let found = sentence.wholeMatch(of: #/(.+) (?:has|have) (nothing|".+")/#) {
            for id in try members(found.output.1) {
                try expect(cluster.texts(of: id) == texts(found.output.2), "\(id.rawValue) has \(cluster.texts(of: id))")
            }
        } else if let found = sentence.wholeMatch(of: #/The read is (not )?answered/#) {
            try expect((cluster.readsCompleted(by: reader) > readsBefore) == (found.output.1 == nil), "it is the other way round")
        } else if let found = sentence.wholeMatch(of: #/(.+) votes?/#) {
            let voters = cluster.confState(of: try leader()).voters
            try expect(try voters == members(found.output.1), "it is \(voters.map(\.rawValue))")
        } else {
            return false
        }
        return true
    }
}
