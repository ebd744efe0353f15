// check datascale: measures how much memory a server needs for a given number of pairs, from its own metrics before and after.

import CLI
import CoveyClient
import EtcdToolSupport
import Linux
import Primitives
import Protobuf
import Synchronization

enum CheckDataScale {
    private static let keyBytes = 512
    private static let valueBytes = 512

    static func run(_ invocation: CtlInvocation) async throws(ToolError) {
        let load = try CheckWorkload.dataScale(invocation.values.text("load"))
        let session = try await CtlSession(invocation)
        let console = session.console
        let ground = CheckKeyPrefix(session: session, prefix: invocation.values.text("prefix"))
        try await ground.requireEmpty()
        guard let endpoint = session.settings.endpoints.first, let before = await memory(endpoint, session) else {
            throw unreadable("before", console)
        }
        console.line(
            "Start data scale check for work load [\(load.count) key-value pairs, \(keyBytes + valueBytes) bytes per "
                + "key-value, \(load.clients) concurrent clients].")
        let results = CheckPutResults()
        await put(load, ground, results)
        console.endProgress()
        let after = await memory(endpoint, session)
        try await ground.clean()
        guard let after else { throw unreadable("after", console) }
        let failures = results.values.errors
        guard failures.isEmpty else {
            console.line("FAIL: too many errors")
            for (text, count) in failures.sorted(by: { $0.key < $1.key }) { console.line("FAIL: ERROR(\(text)) -> \(count)") }
            throw ToolError(code: ToolError.ExitCode.error.rawValue)
        }
        console.line("PASS: Approximate system memory used : \(megabytes(max(0, after - before))) MB.")
    }

    private static func unreadable(_ when: String, _ console: ToolConsole) -> ToolError {
        console.line("FAIL: Could not read process_resident_memory_bytes \(when) the put operations.")
        return ToolError(code: ToolError.ExitCode.error.rawValue)
    }

    private static func megabytes(_ bytes: Double) -> String {
        let hundredths = Int64((bytes / 1024 / 1024 * 100).rounded())
        return "\(hundredths / 100).\(hundredths % 100 < 10 ? "0" : "")\(hundredths % 100)"
    }

    private static func put(_ load: CheckWorkload, _ ground: CheckKeyPrefix, _ results: CheckPutResults) async {
        let next = PutCounter()
        let value = Bytes(repeating: UInt8(ascii: "v"), count: valueBytes)
        await withTaskGroup(of: Void.self) { group in
            for client in 0..<load.clients {
                group.addTask {
                    var random = SeededRandom(seed: Clock.wall() ^ UInt64(client) << 32)
                    while case let ticket = next.nextTicket(), ticket < load.count {
                        if ticket % 100 == 0 { ground.session.console.progress("check datascale: \(ticket) of \(load.count) pairs") }
                        let key = ground.range.key + CheckKeyPrefix.randomCharacters(keyBytes, using: &random)
                        do {
                            _ = try await ground.session.client.kv.put(PutRequest(key: key, value: value))
                        } catch {
                            results.add("\(error)")
                        }
                    }
                }
            }
        }
    }

    private final class PutCounter: Sendable {
        private let value = Atomic(0)
        func nextTicket() -> Int { value.wrappingAdd(1, ordering: .relaxed).oldValue }
    }

    /// Reads `process_resident_memory_bytes` from the endpoint's metrics.
    private static func memory(_ endpoint: String, _ session: CtlSession) async -> Double? {
        let page = await HTTPFetch.read(endpoint, path: "/metrics", tls: session.settings.tls)
        let text = page.map { String(decoding: $0, as: UTF8.self) }
        let line = text?.split(separator: "\n").first { $0.hasPrefix("process_resident_memory_bytes ") }
        return line?.split(separator: " ").last.flatMap { Double($0) }
    }
}
