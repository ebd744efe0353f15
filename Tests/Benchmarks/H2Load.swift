// Loads a server with h2load, which reads responses in small chunks and does not decode them. It therefore uses little CPU even for
// responses of hundreds of kilobytes.

import Linux
import Primitives
import TestSupport
import WAL

/// Adds the five-byte gRPC header to a message.
func framed(_ message: [UInt8]) -> [UInt8] {
    [0] + (0..<4).map { UInt8(truncatingIfNeeded: UInt32(message.count) >> (24 - 8 * $0)) } + message
}

struct H2Load {
    var connections = 16
    var streams = 64
    var seconds = 2.0
    /// A directory for the request body and the latency log.
    var directory: String

    /// Repeats a unary call with the same message.
    func run(_ url: String, _ message: [UInt8], timesCalls: Bool = false) -> LoadResult {
        guard let h2load = ExternalTools.h2load else { fail("no h2load; `make deps` installs it") }
        let (body, log) = (directory + "/body", directory + "/calls")
        do {
            try FileSystem.replace(body, with: framed(message))
            // h2load appends to an existing file.
            try FileSystem.remove(log)
        } catch { fail("\(error)") }
        let result = Subprocess.run(
            h2load,
            [
                "-D", "\(max(1, Int(seconds)))", "-c", "\(connections)", "-m", "\(streams)", "-t", "1", "-d", body,
                "-H", "content-type: application/grpc", "-H", "te: trailers",
            ] + (timesCalls ? ["--log-file=\(log)"] : []) + [url])
        var (done, failed, data, rate) = (0, 1, 0, 0.0)
        for line in result.output.split(separator: "\n") {
            let words = line.split { $0 == " " || $0 == "," }
            if line.hasPrefix("finished in") { rate = Double(words[3]) ?? 0 }
            if line.hasPrefix("requests:") { (done, failed) = (Int(words[5]) ?? 0, Int(words[9]) ?? 1) }
            // A failed call has a response without data.
            if line.hasPrefix("traffic:") { data = Int(words.dropLast(1).last?.filter(\.isNumber) ?? "") ?? 0 }
        }
        guard done > 0, failed == 0, data >= done * 5 else { fail("h2load \(url): \(result.output)") }
        return LoadResult(rates: [rate], count: done, latencies: timesCalls ? latencies(log) : Latencies())
    }

    /// Parses h2load's log, which has one line per call: start time, status, and latency in microseconds.
    private func latencies(_ log: String) -> Latencies {
        var latencies = Latencies()
        let bytes: [UInt8]
        do { bytes = try FileSystem.read(log, bytesMax: .max) } catch { fail("\(error)") }
        for line in bytes.split(separator: 0x0a) {
            let columns = line.split(separator: 0x09)
            guard columns.count >= 3, let took = UInt64(String(decoding: columns[2], as: UTF8.self)) else {
                fail("h2load wrote \(String(decoding: line, as: UTF8.self)) into \(log)")
            }
            latencies.add(took * 1000)
        }
        return latencies
    }
}
