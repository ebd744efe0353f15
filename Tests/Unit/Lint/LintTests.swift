// Rules that hold everywhere in the source tree, so that a reader can rely on them.

import Foundation
import Testing

private let root = URL(fileURLWithPath: #filePath).deletingLastPathComponent().deletingLastPathComponent()
    .deletingLastPathComponent().deletingLastPathComponent()

private struct SourceFile: Sendable, CustomStringConvertible {
    let path: String
    let text: String
    let lines: [Substring]
    var description: String { path }
    var isGenerated: Bool { path.contains("/Generated/") }
}

extension SourceFile {
    /// A sample on which a rule is tested.
    init(lines: [String]) { self.init(path: "sample", text: lines.joined(separator: "\n"), lines: lines.map { $0[...] }) }
}

/// Read once for all tests.
private let everything: [SourceFile] = ["Sources", "Tests"].flatMap { directory in
    let base = root.appendingPathComponent(directory).path
    let names = FileManager.default.enumerator(atPath: base)?.compactMap { $0 as? String } ?? []
    return names.filter { $0.hasSuffix(".swift") }.sorted().map { name in
        let text = (try? String(contentsOfFile: base + "/" + name, encoding: .utf8)) ?? ""
        return SourceFile(path: directory + "/" + name, text: text, lines: text.split(separator: "\n", omittingEmptySubsequences: false))
    }
}

/// The tools and libraries that tests use. They follow the rules for `Sources`.
private let testTools = ["Tests/Support/", "Tests/Simulation/", "Tests/Benchmarks/", "Tests/Fuzz/Generator/"]

/// The modules that have a directory in each subject of `Sources/Cluster`, the lowest first.
private let layers = ["Rules", "Operations", "IO", "Host", "Agent"]

/// All Swift files below a directory of the checkout, in which `*` is any subject. A directory without any is an error, so that a move
/// cannot disable a rule.
private func files(_ directory: String) -> [SourceFile] {
    let found = everything.filter { file in
        if testTools.contains(where: file.path.hasPrefix) { return directory == "Sources" }
        return zip(directory.split(separator: "/"), file.path.split(separator: "/")).allSatisfy { $0 == "*" || $0 == $1 }
    }
    #expect(!found.isEmpty, "no Swift files in \(directory)")
    return found
}

/// The modules that turn input into actions and do no I/O, with their directories below `Sources`.
private let pureModules = [
    "Primitives": "Base/Primitives", "Protobuf": "Base/Protobuf", "JSON": "Base/JSON", "CLI": "Base/CLI", "HTTP1": "Net/HTTP1",
    "GRPC": "Net/GRPC", "Raft": "Store/Raft", "MVCC": "Store/MVCC", "StateMachine": "Store/StateMachine",
    "Compatibility": "Store/Compatibility", "Formats": "Store/Formats", "RaftWire": "Server/RaftWire",
    "Advice": "Base/Advice", "AgentProtocol": "Cluster/AgentProtocol", "Inventory": "Cluster/Inventory",
    "RecoveryModel": "Cluster/Recovery/Model", "BackupModel": "Cluster/Backup/Model", "Rules": "Cluster/*/Rules",
    "Operations": "Cluster/*/Operations",
]

/// Thin wrappers of deterministic C libraries that count as pure, each with the one C module that it may import.
private let pureWrappers = ["Digest": "COpenSSL", "YAML": "CYAML", "Zlib": "CZlib"]

/// The code that operates clusters.
private let controlPlane = ["Sources/Cluster", "Sources/Tools/CoveyCLI"]

/// "path:line: text" of each line that matches.
private func offenders(_ directory: String, generatedToo: Bool = true, where matches: (Substring) -> Bool) -> [String] {
    offenders(files(directory).filter { generatedToo || !$0.isGenerated }, where: matches)
}

private func offenders(_ files: [SourceFile], where matches: (Substring) -> Bool) -> [String] {
    files.flatMap { file in
        file.lines.enumerated().filter { matches($0.element) }.map { "\(file.path):\($0.offset + 1): \($0.element)" }
    }
}

/// Like the above, for lines that contain one of `words`. Few files do, and only those are searched line by line.
private func offenders(_ directory: String, having words: [String], unless isExcused: (Substring) -> Bool = { _ in false }) -> [String] {
    offenders(files(directory).filter { file in words.contains { file.text.contains($0) } }) { line in
        words.contains { line.contains($0) } && !isExcused(line)
    }
}

private func imports(_ line: Substring) -> String? {
    guard let first = line.utf8.first, first != UInt8(ascii: " "), first != UInt8(ascii: "/") else { return nil }
    var words = line.split(separator: " ")
    while let first = words.first, first.hasPrefix("@") || ["package", "internal", "public", "private"].contains(first) {
        words.removeFirst()
    }
    return words.first == "import" && words.count > 1 ? String(words.last!) : nil
}

@Suite struct LintTests {
    @Test func `pure modules import only pure modules`() {
        let found = pureModules.values.flatMap {
            offenders("Sources/" + $0) { line in
                imports(line).map { pureModules[$0] == nil && pureWrappers[$0] == nil && $0 != "Synchronization" } ?? false
            }
        }
        #expect(found == [])
    }

    /// A child that another thread starts before `fcntl` has run would hold the pipe open.
    @Test func `pipes are created with close-on-exec`() {
        #expect(offenders("Sources", having: [" pipe(&"]).filter { $0.hasPrefix("Sources/") } == [])
    }

    @Test func `a pure wrapper imports only Primitives and its C library`() {
        for (module, library) in pureWrappers {
            let found = offenders("Sources/Base/" + module) { line in imports(line).map { $0 != "Primitives" && $0 != library } ?? false }
            #expect(found == [])
        }
    }

    /// The agent and the operator's commands share the lower layers, and do not know each other.
    @Test func `only the control plane imports the control plane`() {
        let shared = ["Rules", "Operations", "IO", "Console"]
        var allowed = ["Tools/CoveyCLI": shared, "Cluster/Console": shared, "Cluster/*/Host": shared, "Cluster/*/Agent": shared + ["Host"]]
        for (index, layer) in layers.prefix(3).enumerated() { allowed["Cluster/*/" + layer] = Array(layers[..<index]) }
        let outside = [
            "Base", "Net", "Store", "Server", "Client", "Tools/EtcdToolSupport", "Tools/Etcdctl", "Tools/Etcdutl", "Tools/Proxies",
            "Tools/protogen", "Cluster/AgentProtocol", "Cluster/Inventory", "Cluster/*/Model", "Cluster/Backup/Archive",
            "Cluster/Backup/Targets",
        ]
        for directory in outside { allowed[directory] = [] }
        for (directory, below) in allowed {
            let found = offenders("Sources/" + directory) { line in
                imports(line).map { (layers + ["Console", "CoveyCLI"]).contains($0) && !below.contains($0) } ?? false
            }
            #expect(found == [])
        }
    }

    @Test func `the agent reaches disks, clocks and randomness only through what is injected`() {
        // These implement the interfaces on Linux, or are not simulated (ADR 47).
        let exempt = [
            "/Linux/", "/Daemon/Agent/", "/Enrollment/", "HostAdoptionSubcommand", "IssuerSettings", "LogindInhibitor", "BackupWorker.",
            "AgentStatusPage", "ClusterMonitor", "StatusReporter", "WebhookNotifier", "AgentMetrics", "AccessLogQuery", "HostEvent",
        ]
        let direct =
            #/\b(FileSystem\.(?!parent|ifExists|Contents)|PKIFileSystem\.local|LinuxDisk|Clock\.|runBlocking|Task\.sleep|random\(in:)/#
        let agent = ["Host", "Agent"].flatMap { files("Sources/Cluster/*/" + $0) }.filter { file in
            !exempt.contains { file.path.contains($0) }
        }
        #expect(agent.count > 80)
        #expect(offenders(agent) { $0.contains(direct) } == [])
    }

    /// Help texts mention commands in backquotes, and the tools know their names. Everything else that names one is advice.
    @Test func `only a remedy spells a command line`() throws {
        let overview = try #require(files("Sources/Tools/covey").first { $0.path.hasSuffix("/Help.swift") }).text
        let names = overview.matches(of: #/\n {10}([a-z][-a-z]*)  /#).map(\.output.1)
        #expect(names.count > 30)
        let command = try Regex("(^|[^`/])covey (\(names.joined(separator: "|")))\\b(?!:)")
        let exempt = ["/Remedy.swift", "/UnitFiles.swift", "/StaticPodRestoreGuide.swift", "/covey/Help.swift"]
        let code = files("Sources").filter { file in
            file.path.hasPrefix("Sources/") && file.text.contains("covey ") && !exempt.contains(where: file.path.hasSuffix)
        }
        #expect(
            offenders(code) {
                $0.contains("covey ") && !$0.drop { $0 == " " }.hasPrefix("//") && !$0.contains("source: ") && !$0.contains(".utf8")
                    && $0.contains(command) && !$0.contains(#/"covey (server|util|ctl)"/#)
            } == [])
    }

    @Test func `no Foundation in the product`() {
        #expect(offenders("Sources") { imports($0)?.hasPrefix("Foundation") == true } == [])
    }

    /// The compiler accepts `@inlinable` there but ignores it: other modules call the function, and generic code is not specialized.
    @Test func `inlinable members belong to types that are usable from inline`() {
        let found = files("Sources").filter { $0.text.contains("@inlinable") }.flatMap { file in
            var (isUsable, before) = (true, Substring())
            return offenders([file]) { line in
                defer { before = line }
                if line.hasPrefix("extension ") { isUsable = true }
                if line.first != " ", line.last == "{", ["struct ", "class ", "enum "].contains(where: { line.contains($0) }) {
                    isUsable = line.contains("@usableFromInline") || before.hasSuffix("@usableFromInline")
                }
                return line.first == " " && line.contains("@inlinable") && !isUsable
            }
        }
        #expect(found == [])
    }

    @Test func `only the client library is public`() {
        let found = ["Base", "Net", "Store", "Server", "Cluster", "Tools"].flatMap { directory in
            offenders("Sources/" + directory) { $0.drop { $0 == " " }.hasPrefix("public ") }
        }
        #expect(found == [])
    }

    /// The thread sanitizer does not see the standard library's lock; Base/Linux has one that it does, where it is needed.
    /// Pure modules cannot import that one.
    @Test func `locks are those the thread sanitizer can see`() {
        let pure = Set(pureModules.values.flatMap { files("Sources/" + $0) }.map(\.path))
        let mixed = (files("Sources") + files("Tests")).filter { file in
            !pure.contains(file.path) && file.lines.contains("import Synchronization")
                && file.lines.contains { $0.contains("Mutex") }
        }
        #expect(mixed.map(\.path) == [])
    }

    /// Swift converts the closure on the way in and out of each `withLock`, and stores the converted one: a leak at every access.
    @Test func `no closure is the value of a mutex`() {
        #expect(offenders("Sources") { $0.contains("Mutex<(") && $0.contains("->") || $0.contains("Mutex<@") } == [])
    }

    /// Passing a path to C needs `unsafe`, which distinguishes these calls from methods of the same name. Calls on descriptors are allowed.
    @Test func `only the file layer makes system calls on paths`() throws {
        let calls = """
            covey_open covey_file_system open openat creat fopen opendir scandir glob rename renameat renameat2 unlink unlinkat rmdir \
            mkdir mkdirat mkdtemp mkstemp mkfifo stat lstat fstatat statfs statvfs access faccessat chmod fchmodat chown lchown fchownat \
            symlink symlinkat link linkat readlink readlinkat realpath truncate utimes utimensat
            """
        let call = try Regex(#"[^\w.](Glibc\.)?("# + calls.replacing(" ", with: "|") + #")\([^)]"#)
        #expect(offenders(outsideFileLayer.filter { $0.text.contains("unsafe ") }) { $0.contains("unsafe ") && $0.contains(call) } == [])
    }

    /// `try?` makes an unreadable file look like a missing one. Use `readIfExists` and its relatives, or `bestEffort`.
    @Test func `file errors are not discarded with an optional try`() {
        #expect(discardedFileErrors(in: outsideFileLayer) == [])
    }

    private static let fileLayer = ["FileSystem", "PKIFileSystem", "DiskFile", "AtomicFileWriter"]

    private func discardedFileErrors(in files: [SourceFile]) -> [String] {
        let optionalTry = #/try[?!] (?:[\w.]+\((?:\w+: )?)*(?:try )?(?<name>\w*File\w*)[.(]/#
        return offenders(files) { line in
            guard line.utf8.contains(where: { $0 == UInt8(ascii: "?") || $0 == UInt8(ascii: "!") }), line.contains("File") else {
                return false
            }
            return line.matches(of: optionalTry).contains { Self.fileLayer.contains(String($0.name)) }
        }
    }

    @Test(arguments: fileLayer) func `the rule on file errors names existing types, and finds a violation`(type: String) {
        let isDeclared = files("Sources/Base").contains { $0.text.contains(type) && $0.lines.contains { declaredType($0) == type[...] } }
        #expect(isDeclared)

        let violations = ["try? \(type).read(path)", "try! \(type)(path)", "try? Certificate.chain(pem: \(type).read(path))"]
        let sample = SourceFile(lines: violations + ["try \(type).read(path)?.count"])
        #expect(discardedFileErrors(in: [sample]).count == violations.count)
    }

    private var outsideFileLayer: [SourceFile] {
        files("Sources").filter { $0.path.hasPrefix("Sources/") && !$0.path.hasPrefix("Sources/Base/Linux/") }
    }

    @Test func `no leftover markers`() {
        let markers = ["TO" + "DO", "FIX" + "ME", "XX" + "X:", "HA" + "CK:"]
        let found = ["Sources", "Tests"].flatMap { offenders($0, having: markers) }
        #expect(found == [])
    }

    @Test func `source files have at most 700 lines`() {
        let found = files("Sources").filter { !$0.isGenerated && $0.lines.count > 700 }.map {
            "\($0.path): \($0.lines.count) lines"
        }
        #expect(found == [])
    }

    @Test func `a type of the control plane or the replica has at most thirty methods`() {
        let counts = methodCounts(in: (controlPlane + ["Sources/Server/Replica"]).flatMap(files))
        #expect(counts.values.reduce(0, +) > 500)
        #expect(counts.filter { $0.value > 30 } == [:])
    }

    @Test func `methods count in every file and at every access level`() {
        let sample = [
            ["@MainActor final class Large: Base {", "    func a() {", "        func local() {}", "    }", "}"],
            ["extension Large {", "    private func b() {}", "    fileprivate static func c() {}", "}"],
            ["private extension Large {", "    func d() {}", "}", "struct Small<Value> {", "    func a() {}", "}"],
        ]
        #expect(methodCounts(in: sample.map(SourceFile.init(lines:))) == ["Large": 4, "Small": 1])
    }

    private func methodCounts(in files: [SourceFile]) -> [Substring: Int] {
        var counts: [Substring: Int] = [:]
        for file in files {
            var type: Substring = ""
            for line in file.lines {
                type = declaredType(line) ?? type
                let isMember = line.hasPrefix("    ") && !line.hasPrefix("     ") && !line.hasPrefix("    //")
                if isMember, line.contains(" func ") { counts[type, default: 0] += 1 }
            }
        }
        return counts
    }

    /// The type that a top-level line declares or extends.
    private func declaredType(_ line: Substring) -> Substring? {
        guard let first = line.first, first.isLetter || first == "@" else { return nil }
        return line.split { " :<{(".contains($0) }.drop { !Self.kinds.contains($0) }.dropFirst().first
    }

    /// SwiftPM forbids cycles between modules. Within one, a directory depends on those whose top-level types it names.
    @Test func `the directories of a module have no cycles`() throws {
        let manifest = try String(contentsOf: root.appendingPathComponent("Package.swift"), encoding: .utf8)
        let paths = manifest.matches(of: #/(?:module|tool)\(\s*"\w+", "(Sources/[^"]+)"/#).map { String($0.output.1) }
        let modules = (paths + layers.map { "Sources/Cluster/*/" + $0 }).map(files)
        #expect(modules.reduce(0) { $0 + $1.count } == everything.count { $0.path.hasPrefix("Sources/") })
        for module in modules { #expect(cyclicDirectories(in: module) == [:]) }
    }

    @Test func `the rule on cycles finds one, and ignores members, strings and imports`() {
        func cycles(_ line: String) -> [String: Set<String>] {
            let texts = ["A/a.swift": ["struct First { let next: Second }"], "B/b.swift": ["struct Second {", line, "}"]]
            return cyclicDirectories(in: texts.map { SourceFile(path: $0.key, text: "", lines: $0.value.map { $0[...] }) })
        }
        #expect(cycles("    let next: [First]") == ["A": ["B"], "B": ["A"]])
        #expect(["    let name = \"First\"", "    let member = Other.First", "import First"].allSatisfy { cycles($0).isEmpty })
    }

    /// The dependencies that are left when all directories that lead to no cycle are removed.
    private func cyclicDirectories(in module: [SourceFile]) -> [String: Set<String>] {
        let directories = Dictionary(grouping: module) { directory(of: $0.path) }
        guard directories.count > 1 else { return [:] }

        var homes: [Substring: String] = [:]
        var names: [String: Set<Substring>] = [:]
        for (directory, files) in directories {
            for line in files.flatMap(\.lines) where !line.drop(while: { $0 == " " }).hasPrefix("//") && imports(line) == nil {
                let words = leadingNames(in: line)
                names[directory, default: []].formUnion(words)
                guard line.first != " ", let kind = words.firstIndex(where: Self.kinds.contains), words[kind] != "extension" else {
                    continue
                }
                homes[words[kind + 1]] = directory
            }
        }

        var edges: [String: Set<String>] = [:]
        for (directory, used) in names { edges[directory] = Set(used.compactMap { homes[$0] }).subtracting([directory]) }
        while let leaf = edges.first(where: { $0.value.allSatisfy { edges[$0] == nil } }) { edges[leaf.key] = nil }
        return edges
    }

    /// The identifiers outside string literals that do not follow a dot.
    private func leadingNames(in line: Substring) -> [Substring] {
        let code = line.split(separator: "\"", omittingEmptySubsequences: false).enumerated().filter { $0.offset % 2 == 0 }
        return code.flatMap { $0.element.split { !$0.isLetter && !$0.isNumber && $0 != "." } }.map { $0.prefix { $0 != "." } }
    }

    /// A message is for people, and may be reworded. Errors and reports have a kind or a cause for code to look at.
    @Test func `the control plane does not search its own messages`() {
        let searches = ["error.text", "failure.text", ").text", ".reason", ".evidence", "health.text"].flatMap { text in
            [".contains(", ".hasPrefix(", ".hasSuffix("].map { text + $0 }
        }
        #expect(controlPlane.flatMap { offenders($0, having: searches + ["exitCode ==", "exitCode !="]) } == [])
    }

    /// One comment may cover adjacent declarations.
    @Test(arguments: ["Sources/Base", "Sources/Net", "Sources/Store", "Sources/Server"])
    func `unchecked sharing and unowned properties state their reason`(directory: String) {
        for (words, reason) in [(["@unchecked Sendable"], "Sendable: "), (["unowned let", "unowned var", "unowned(unsafe)"], "Unowned: ")] {
            for file in files(directory) where words.contains(where: file.text.contains) {
                for (number, line) in file.lines.enumerated() where words.contains(where: { line.contains($0) }) {
                    let above = file.lines[..<number].reversed().prefix { $0.contains("//") || $0.contains("unowned") }
                    #expect(above.contains { $0.contains(reason) }, "\(file.path):\(number + 1) needs a comment with \"\(reason)\"")
                }
            }
        }
    }

    @Test func `the replica reaches disks, clocks and randomness only through what is injected`() {
        let words = ["import LMDB", "import WAL", "FileSystem.", " Clock.", "Linux.Clock", "SystemRandom", ".random("]
        // That file only feeds histograms.
        #expect(offenders("Sources/Server/Replica", having: words).filter { !$0.contains("ApplyDurationRecorder") } == [])
    }

    private static let kinds: Set<Substring> = ["class", "struct", "enum", "protocol", "extension", "actor"]

    @Test func `every journal message ID is explained in the catalog`() throws {
        let catalog = try String(contentsOf: root.appendingPathComponent("Units/catalog/covey.catalog"), encoding: .utf8)
        let ids = files("Sources").flatMap(\.lines).compactMap { line -> Substring? in
            guard line.utf8.count > 32, line.utf8.last == UInt8(ascii: "\"") else { return nil }
            let parts = line.split(separator: "\"")
            guard line.contains("static let "), parts.count == 2, parts[1].count == 32, parts[1].allSatisfy(\.isHexDigit) else {
                return nil
            }
            return parts[1]
        }
        #expect(ids.count > 10)
        #expect(ids.filter { !catalog.contains("-- \($0)\n") } == [])
    }

    /// Headings are named as in a link: `docs/spec/apply.md#alarms`.
    @Test func `cited documents and headings exist`() throws {
        var checked = 0
        for file in ["Sources", "Tests"].flatMap(files) where file.text.contains("docs/") {
            for match in file.text.matches(of: #/\bdocs/[-a-z0-9/]+\.md(?:#([-a-z0-9]+))?/#) {
                let path = String(match.output.0.prefix { $0 != "#" })
                let document = try? String(contentsOf: root.appendingPathComponent(path), encoding: .utf8)
                let headings = (document ?? "").split(separator: "\n").filter { $0.hasPrefix("#") }.map(anchor)
                #expect(document != nil, "\(file.path) cites \(match.output.0)")
                if let wanted = match.output.1 { #expect(headings.contains(String(wanted)), "\(file.path) cites \(match.output.0)") }
                checked += 1
            }
        }
        #expect(checked > 25)
    }

    /// A reader who searches the page for a message must find it.
    @Test func `messages that the troubleshooting tables quote exist in the code`() throws {
        let lines = controlPlane.flatMap(files).flatMap(\.lines)
        // Texts that are continued on the next line.
        let code = lines.joined(separator: "\n").replacing(#/"\n\s*\+ "/#, with: "").replacing(#/\\\n\s*/#, with: "")
        let page = try String(contentsOf: root.appendingPathComponent("docs/how-to/troubleshooting.md"), encoding: .utf8)
        var checked = 0
        for table in page.components(separatedBy: "\n| What happened |").dropFirst() {
            for row in table.components(separatedBy: "\n\n")[0].split(separator: "\n").dropFirst(2) {
                let messages = row.components(separatedBy: " | ").dropFirst().first ?? ""
                for quote in messages.matches(of: #/`([^`]+)`/#).map(\.output.1) where !quote.hasPrefix("covey ") {
                    // What differs from host to host is not part of the sentence.
                    for part in String(quote).split(separator: #/\.\.\.|\b(kv|db)?\d+\b|\bmain\b|~|\/[\w\/.]+|"[^"]*"|[():;,]/#) {
                        let words = part.trimmingCharacters(in: .whitespaces)
                        guard words.contains(" ") else { continue }
                        // Not in the expectation, which would show all of the code.
                        let isInCode = code.contains(words)
                        #expect(isInCode, "no message contains \"\(words)\": \(row)")
                        checked += 1
                    }
                }
            }
        }
        #expect(checked > 30)
    }

    private func anchor(_ heading: Substring) -> String {
        String(
            heading.drop { $0 == "#" || $0 == " " }.lowercased()
                .compactMap { $0.isLetter || $0.isNumber || $0 == "-" ? $0 : $0 == " " ? "-" : nil })
    }

    @Test func `lines fit`() {
        // Tests hold recorded texts and tables, a line a case.
        let found = offenders("Sources", generatedToo: false) { $0.count > 140 }
        #expect(found == [])
    }

    @Test func `tests wait for events and do not sleep`() {
        let calls = ["usleep(", "nanosleep(", "Task.sleep", "Thread.sleep", " sleep("]
        let found = offenders("Tests", having: calls) { $0.contains("let calls = ") || $0.contains("func sleep(") }
        #expect(found == [])
    }

    @Test func `no placeholder stays where real files are`() {
        let directories = Set(files("Sources").filter { !$0.path.hasSuffix("/Placeholder.swift") }.map { directory(of: $0.path) })
        let found = files("Sources").filter { $0.path.hasSuffix("/Placeholder.swift") && directories.contains(directory(of: $0.path)) }
        #expect(found.map(\.path) == [])
    }

    private func directory(of path: String) -> String { String(path[..<path.lastIndex(of: "/")!]) }
}
